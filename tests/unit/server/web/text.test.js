/** Tests for how the web UI shows other people's text. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { formatClock, formatDay, formatNames, safeName, safeText } from "./ui/format.js";

// The API client looks for a sign-in link when it is imported.
globalThis.location = new URL("http://localhost/");
const { plainText, renderSpans, truncateSpans } = await import("./conversation/spans.js");
const { isInCode, isInCodeBlock } = await import("./conversation/typed-code.js");
const { RequestError } = await import("./api/connection.js");

const text = (content) => ({ type: "text", text: content });

/** Describe rendered spans as markup without attributes. */
function markup(node) {
  if (Array.isArray(node)) return node.map(markup).join("");
  return node?.type ? `<${node.type}>${markup(node.props.children)}</${node.type}>` : node;
}

test("an error loses only the shell commands that are in parentheses", () => {
  const text = "rename (`gossipchat nick`) it (again), or run `gossipchat stop`";
  assert.equal(new RequestError({ text }).message, "rename it (again), or run `gossipchat stop`");
});

test("bidirectional overrides and invisible characters are escaped", () => {
  assert.equal(safeText("a\u202eb\u0007\n\tc"), "a\\u202eb\\u0007\n\tc");
  assert.equal(safeName("an\u200bna b\u00a0c"), "an\\u200bna b\\u00a0c");
  assert.equal(safeText("👩‍👩‍👧 日本語 שלום"), "👩‍👩‍👧 日本語 שלום");
});

test("a link shows its address unless its text is the address", () => {
  const render = (url, label) =>
    markup(renderSpans([{ type: "link", url, children: [text(label)] }]));
  const disguised = "https://a.example\u200b@b.example";

  assert.equal(render("http://www.a.example", "www.a.example"), "<a>www.a.example</a>");
  assert.equal(
    render("https://b.example", "https://a.example"),
    "<a>https://a.example</a><span> <bdi>(https://b.example/)</bdi></span>",
  );
  assert.match(render(disguised, disguised), /<bdi>/);
  assert.equal(render("javascript:alert(1)", "click"), "click");
});

test("only the backticks that delimit inline code are hidden", () => {
  const code = (content) => ({ type: "code", text: content });
  const render = (...spans) => markup(renderSpans(spans));

  assert.equal(
    render(text("`"), code("a"), text("` ``"), code("b`c"), text("`` `d")),
    "<code>a</code> <code>b`c</code> `d",
  );
  assert.equal(render(text("a` "), code("b"), text(" `c")), "a` <code>b</code> `c");
  assert.equal(render(text("cut `"), code("sho")), "cut <code>sho</code>");
});

test("the markers around italics are kept in elements of their own", () => {
  const render = (content) => markup(renderSpans([{ type: "italic", children: [text(content)] }]));

  assert.equal(render("*a*"), "<em><span>*</span>a<span>*</span></em>");
  assert.equal(render("_a_"), "<em><span>_</span>a<span>_</span></em>");
  assert.equal(render("a*"), "<em>a*</em>");
  assert.equal(render("*"), "<em>*</em>");
});

test("typed text ends where the table that the node's tests use says", () => {
  const table = JSON.parse(readFileSync(new URL("typed_code.json", import.meta.url), "utf8"));

  for (const [place, texts] of Object.entries(table)) {
    for (const typed of texts) {
      assert.equal(isInCodeBlock(typed), place === "ends in a code block", typed);
      assert.equal(isInCode(typed), place !== "ends outside code", typed);
    }
  }
});

test("a span of an unknown type shows its content", () => {
  const spans = [
    { type: "spoiler", children: [text("a")] },
    { type: "math", text: "b" },
  ];
  assert.equal(markup(renderSpans(spans)), "ab");
});

test("long messages are truncated by characters, lines and list items", () => {
  function preview(...spans) {
    const result = truncateSpans(spans, { characters: 10, lines: 4 });
    return plainText(result.spans) + (result.isTruncated ? "…" : "");
  }
  const item = { type: "item", marker: "-", children: [text("x")] };

  assert.equal(preview(text("a\nb\nc\nd")), "a\nb\nc\nd");
  assert.equal(preview(text("a\nb\nc\nd\ne")), "a\nb\nc\nd…");
  assert.equal(preview(text("12345"), { type: "bold", children: [text("678901")] }), "1234567890…");
  assert.equal(preview(text("123456789🎉")), "123456789…");
  assert.equal(preview({ type: "list", children: Array(99).fill(item) }), "- x  - x…");
});

test("text after a long code block stays in the preview", () => {
  const code = { type: "code_block", text: "x\n".repeat(99) };

  const result = truncateSpans([code, text("Do not run this")], { characters: 99, lines: 9 });

  assert.equal(result.spans[0].text, "x\nx\nx\nx\nx\nx");
  assert.equal(result.spans[1].text, "Do not run this");
  assert.equal(result.isTruncated, false);
});

test("many code blocks together stay within the limits of the preview", () => {
  const code = { type: "code_block", text: "x\n".repeat(99) };

  const result = truncateSpans(Array(50).fill(code), { characters: 99, lines: 9 });

  assert.equal(plainText(result.spans).match(/x/g).length, 8);
  assert.equal(result.isTruncated, true);
});

test("times are local, and dates include the year unless it is the current one", () => {
  const then = new Date(2025, 6, 6, 9, 5);

  assert.equal(formatClock(then), "09:05");
  assert.equal(formatDay(then, new Date(2025, 6, 6, 23)), "Today");
  assert.equal(formatDay(then, new Date(2025, 6, 7)), "Yesterday");
  assert.equal(formatDay(then, new Date(2025, 7, 1)), "Sunday, July 6");
  assert.equal(formatDay(then, new Date(2026, 0, 1)), "Sunday, July 6, 2025");
});

test("long lists of names are abbreviated", () => {
  assert.equal(formatNames(["a", "b", "c"]), "a, b and c");
  assert.equal(formatNames(["a", "b", "c", "d"]), "a, b and 2 others");
});
