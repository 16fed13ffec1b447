import assert from "node:assert/strict";
import { test } from "node:test";
import { fromBase64, keyText, toBase64, valueText } from "./bytes";

const utf8 = (text) => new TextEncoder().encode(text);

test("a key hides no byte", () => {
  assert.equal(keyText(utf8("/städte/<b>")), "/städte/<b>");
  assert.equal(keyText(Uint8Array.of(0x2f, 0xff, 0x0a)), "/\\xff\\x0a");
  assert.equal(keyText(utf8("a\u202eb")), "a\\xe2\\x80\\xaeb");
  assert.equal(keyText(utf8("\ufeffa")), "\\xef\\xbb\\xbfa");
});

test("a value is text only if all of it is printable", () => {
  assert.deepEqual(valueText(utf8("a\n\tb"), false), { text: "a\n\tb", isBinary: false });
  assert.deepEqual(valueText(utf8("aä").subarray(0, 2), true), { text: "a", isBinary: false });
  assert.equal(valueText(utf8("aä").subarray(0, 2), false).isBinary, true);
  assert.equal(valueText(utf8("k8s\0"), false).text, `0000  6b 38 73 00${" ".repeat(36)}  k8s.`);
});

test("any bytes pass through base64", () => {
  const all = Uint8Array.from({ length: 256 }, (_, byte) => byte);
  assert.deepEqual(fromBase64(toBase64(all)), all);
});
