// The search box: "/" focuses it, arrows select, Enter opens.
import { useEffect, useRef, useState } from "preact/hooks";
import type { SearchResults } from "./api.generated";
import { fetchJson } from "./client";
import { Icon } from "./parts/icons";

type Result = SearchResults["results"][number];

const DEBOUNCE_MS = 120;

export function Search() {
  const input = useRef<HTMLInputElement>(null);
  const [text, setText] = useState("");
  const [chosen, setChosen] = useState(0);
  const [isOpen, setOpen] = useState(false);
  const results = useResults(text.trim());
  useSlashKey(input);

  const open = (result: Result | undefined) => {
    if (!result) return;
    location.hash = result.link;
    setText("");
    input.current?.blur();
  };
  const onKeyDown = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step && results?.length) {
      event.preventDefault();
      setChosen((chosen + step + results.length) % results.length);
    } else if (event.key === "Enter") open(results?.[chosen]);
    else if (event.key === "Escape") input.current?.blur();
  };
  const isShown = isOpen && text.trim() !== "" && results !== undefined;
  return (
    <search class="search">
      <Icon name="search" />
      <input
        ref={input}
        type="text"
        role="combobox"
        placeholder="Find a service"
        aria-label="Find a service, workload or resource"
        aria-expanded={isShown}
        aria-controls="results"
        aria-autocomplete="list"
        aria-activedescendant={isShown && results.length ? `result-${chosen}` : undefined}
        autocomplete="off"
        spellcheck={false}
        value={text}
        onInput={(event) => {
          setText(event.currentTarget.value);
          setChosen(0);
        }}
        onKeyDown={onKeyDown}
        onFocus={() => setOpen(true)}
        onBlur={() => setOpen(false)}
      />
      <kbd>/</kbd>
      {/* biome-ignore lint/a11y/noNoninteractiveElementToInteractiveRole: ARIA's combobox pattern */}
      <ul id="results" role="listbox" aria-label="Results" hidden={!isShown}>
        {results?.map((result, at) => (
          <ResultRow result={result} at={at} isChosen={at === chosen} onOpen={open} />
        ))}
        {results?.length === 0 && <li class="none">Nothing matches “{text.trim()}”.</li>}
      </ul>
    </search>
  );
}

interface RowProperties {
  result: Result;
  at: number;
  isChosen: boolean;
  onOpen: (result: Result) => void;
}

function ResultRow({ result, at, isChosen, onOpen }: RowProperties) {
  const open = (event: Event) => {
    // Otherwise the input loses the focus, and the list closes before the click.
    event.preventDefault();
    onOpen(result);
  };
  return (
    // biome-ignore lint/a11y/noNoninteractiveElementToInteractiveRole: ARIA's combobox pattern
    <li tabIndex={-1} id={`result-${at}`} role="option" aria-selected={isChosen} onPointerDown={open}>
      <b>{result.name}</b> <span class="soft">{result.namespace}</span>
      <small>
        {result.kind} {result.detail}
      </small>
    </li>
  );
}

function useResults(text: string): Result[] | undefined {
  const [results, setResults] = useState<Result[]>();
  useEffect(() => {
    if (!text) return setResults(undefined);
    const stop = new AbortController();
    const find = () =>
      fetchJson<SearchResults>(`/v1/mesh/search?q=${encodeURIComponent(text)}`, { signal: stop.signal }).then(
        (found) => setResults(found.results),
        () => setResults(undefined),
      );
    const timer = setTimeout(find, DEBOUNCE_MS);
    return () => {
      clearTimeout(timer);
      stop.abort();
    };
  }, [text]);
  return results;
}

function useSlashKey(input: { current: HTMLInputElement | null }) {
  useEffect(() => {
    const onKey = (event: KeyboardEvent) => {
      const isTyping = event.target instanceof HTMLInputElement || event.target instanceof HTMLTextAreaElement;
      if (event.key !== "/" || isTyping || event.ctrlKey || event.metaKey) return;
      event.preventDefault();
      input.current?.focus();
    };
    addEventListener("keydown", onKey);
    return () => removeEventListener("keydown", onKey);
  }, []);
}
