// Keys and values are any bytes. These functions show them as text that hides and reorders nothing.

export const fromBase64 = (text: string) => Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
export const toBase64 = (bytes: Uint8Array) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
export const fromHex = (text: string) => Uint8Array.from(text.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));

const hex = (number: number, digits = 2) => number.toString(16).padStart(digits, "0");
const isPrintableAscii = (byte: number) => byte >= 0x20 && byte < 0x7f;
/** Control characters, and invisible ones such as those that change the direction of text. */
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u;

/** Undefined unless the bytes are UTF-8. If they were cut, the last character may be incomplete. */
function decode(bytes: Uint8Array, wasCut = false): string | undefined {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes, { stream: wasCut });
  } catch {
    return undefined;
  }
}

/** A key as text. If it is not printable, each such byte becomes `\xNN`. */
export function keyText(bytes: Uint8Array): string {
  const text = decode(bytes);
  if (text !== undefined && !INVISIBLE.test(text)) return text;
  return Array.from(bytes, (byte) => (isPrintableAscii(byte) ? String.fromCharCode(byte) : `\\x${hex(byte)}`)).join("");
}

/** A value as text, or else as a hex dump. */
export function valueText(bytes: Uint8Array, wasCut: boolean): { text: string; isBinary: boolean } {
  const text = decode(bytes, wasCut);
  if (text !== undefined && !INVISIBLE.test(text.replace(/[\t\r\n]/g, ""))) return { text, isBinary: false };
  const lines = [];
  for (let offset = 0; offset < bytes.length; offset += 16) {
    const row = [...bytes.subarray(offset, offset + 16)];
    const ascii = row.map((byte) => (isPrintableAscii(byte) ? String.fromCharCode(byte) : ".")).join("");
    const pairs = row.map((byte) => hex(byte)).join(" ");
    lines.push(`${hex(offset, 4)}  ${pairs.padEnd(47)}  ${ascii}`);
  }
  return { text: lines.join("\n"), isBinary: true };
}
