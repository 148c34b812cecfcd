/** Tests for how the web UI describes files. */

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  describeCopies,
  formatSize,
  previewSize,
  splitName,
} from "./conversation/files/describe.js";

test("sizes are rounded to at most three digits", () => {
  const sizes = [0, 1, 999, 1000, 14_940_000, 999_600, 2 ** 32];
  const expected = ["0 bytes", "1 byte", "999 bytes", "1 kB", "14.9 MB", "1 MB", "4.3 GB"];
  assert.deepEqual(sizes.map(formatSize), expected);
});

test("only the last extension counts, and invisible characters are escaped", () => {
  assert.deepEqual(splitName("a.pdf\u2800.exe"), { stem: "a.pdf\\u2800", extension: ".exe" });
  assert.deepEqual(splitName("Makefile"), { stem: "Makefile", extension: "" });
});

test("extreme dimensions can neither fill the screen nor hide an image", () => {
  assert.deepEqual(previewSize({ width: 1, height: 64_000_000 }), { width: 48, height: 260 });
  assert.deepEqual(previewSize({ width: 64_000_000, height: 1 }), { width: 360, height: 48 });
  assert.deepEqual(previewSize({ width: 100, height: 80 }), { width: 100, height: 80 });
});

test("a file is called safe only when the node says so", () => {
  const describe = (copies, is_safe) => describeCopies({ copies, is_safe, is_replicated: true });
  assert.equal(describe(null, false), null);
  assert.equal(describe(0, false), "Only on this device");
  assert.match(describeCopies({ copies: 0, is_replicated: true, reason: "no space" }), /no space/);
  assert.equal(describe(1, false), "On 1 other device");
  assert.equal(describe(2, true), "Safe on 2 other devices");
});
