// The YAML editor: CodeMirror, in a bundle of its own.
//
// It is mounted in a shadow root. There, CodeMirror adopts a constructed style sheet. In the document it would add a
// style element, which the Content Security Policy forbids.
import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { yamlLanguage } from "@codemirror/lang-yaml";
import { HighlightStyle, indentOnInput, syntaxHighlighting } from "@codemirror/language";
import { setDiagnostics } from "@codemirror/lint";
import { EditorView, highlightActiveLine, highlightSpecialChars, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import type { Diagnostic } from "../grpc.generated";

export interface Editor {
  /** Underlines the lines of the diagnostics, and removes earlier marks. */
  mark(errors: Diagnostic[], warnings: Diagnostic[]): void;
  /** Lines count from 1. */
  goTo(line: number): void;
  /** The user can undo this. */
  replace(text: string): void;
  destroy(): void;
}

/** The colours are the page's custom properties, which a shadow root inherits. So they follow the theme. */
const theme = EditorView.theme({
  "&": { minHeight: "240px", maxHeight: "60vh", color: "var(--ink)" },
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { fontFamily: "var(--mono)", fontSize: "12.5px", lineHeight: "1.6", flex: "1", overflow: "auto" },
  ".cm-content": { caretColor: "var(--ink)", padding: "8px 0" },
  ".cm-gutters": { background: "var(--background)", color: "var(--ink-soft)", borderColor: "var(--line)" },
  ".cm-activeLine": { background: "var(--box)" },
  // CodeMirror's own underline is an image in a data URL, which the Content Security Policy forbids.
  ".cm-lintRange-error": { background: "var(--bad-background)", textDecoration: "underline wavy var(--bad)" },
  ".cm-lintRange-warning": { background: "var(--warn-background)", textDecoration: "underline wavy var(--warn)" },
  ".cm-tooltip": { background: "var(--surface)", borderColor: "var(--edge)", maxWidth: "min(600px, 90vw)" },
});

const colours = HighlightStyle.define([
  { tag: tags.propertyName, color: "var(--accent)" },
  { tag: tags.string, color: "var(--ok)" },
  { tag: [tags.comment, tags.meta], color: "var(--ink-soft)" },
]);

export function mount(host: HTMLElement, text: string, onChange: (text: string) => void): Editor {
  const view = new EditorView({
    parent: host.attachShadow({ mode: "open" }),
    doc: text,
    extensions: [
      theme,
      yamlLanguage,
      syntaxHighlighting(colours),
      indentOnInput(),
      lineNumbers(),
      highlightActiveLine(),
      highlightSpecialChars(),
      history(),
      // Tab is not bound, so that it moves the focus as on any other page.
      keymap.of([...defaultKeymap, ...historyKeymap]),
      EditorView.contentAttributes.of({ "aria-label": "YAML", tabindex: "0" }),
      EditorView.updateListener.of((update) => update.docChanged && onChange(update.state.doc.toString())),
    ],
  });
  const lineAt = (line: number) => view.state.doc.line(Math.min(line, view.state.doc.lines));
  const marks = (diagnostics: Diagnostic[], severity: "error" | "warning") =>
    diagnostics
      .filter((one) => one.line > 0)
      .map(({ line, message }) => {
        const { from, to, text } = lineAt(line);
        return { from: from + text.length - text.trimStart().length, to, severity, message };
      });
  return {
    mark: (errors, warnings) =>
      view.dispatch(setDiagnostics(view.state, [...marks(errors, "error"), ...marks(warnings, "warning")])),
    goTo(line) {
      view.dispatch({ selection: { anchor: lineAt(line).to }, scrollIntoView: true });
      view.focus();
    },
    replace: (insert) => view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert } }),
    destroy: () => view.destroy(),
  };
}
