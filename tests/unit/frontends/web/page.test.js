/**
 * Unit tests for the web UI's state, layout and text formatting. `test_page.py` copies
 * this file next to the web UI's modules and runs it with Node.js.
 */

import assert from "node:assert/strict";
import test from "node:test";

import { layout, ring } from "./layout.js";
import { Cluster, updateText } from "./members.js";
import { renderSpans, textOf, truncate } from "./spans.js";
import { Chat } from "./state.js";
import * as words from "./words.js";

const ME = "a".repeat(64);
const OTHER = "b".repeat(64);
const NOON = Date.parse("2026-12-24T12:00:00Z");
const at = (seconds) => new Date(NOON + seconds * 1000).toISOString();

/** Create the chat state of a user who has opened an empty #lobby. */
function chatInLobby() {
  const chat = new Chat();
  chat.me = { name: "anna", person: ME, nick: "anna" };
  const lobby = chat.room("#lobby");
  Object.assign(lobby, { isRequested: true, atStart: true });
  return { chat, lobby };
}

/** Build the *n*th message to arrive. By default, it was sent *n* seconds after noon. */
function makeMessage(n, more = {}) {
  const { author = OTHER, second = n } = more;
  return {
    ...{ n, id: `${author}/1/${n}`, sender: author, conversation: "#lobby", room: "#lobby" },
    ...{ kind: "say", is_own: author === ME, text: `line ${n}`, late: false },
    ...{ time: at(second), arrived: at(n), sort_key: String(second).padStart(9, "0") },
    ...more,
  };
}

const texts = (room) => room.messages.map(({ text }) => text);
const kinds = (chat, room, updates = []) => chat.rows(room, updates).map(({ kind }) => kind);

test("messages are shown in the agreed order, regardless of arrival order", () => {
  const { chat, lobby } = chatInLobby();
  for (const message of [makeMessage(1), makeMessage(3), makeMessage(4, { second: 2, late: true }), makeMessage(3)])
    chat.receiveMessage(message);
  assert.deepEqual(texts(lobby), ["line 1", "line 4", "line 3"]);
});

test("a deletion replaces the quote in loaded replies and in a page that is in flight", () => {
  const { chat, lobby } = chatInLobby();
  const parent = makeMessage(1);
  const reply = (n) => makeMessage(n, { reply_to: parent.id, quote: { text: "hunter2" } });
  chat.receiveMessage(reply(3));
  lobby.fetching = Symbol();
  const updated = { ...parent, redacted: true, as_quote: { text: "deleted" } };
  chat.receiveMessage(makeMessage(4, { target: parent.id, updated }));
  lobby.addPage([reply(2)], "older", false);
  assert.deepEqual(lobby.messages.map(({ quote }) => quote.text), ["deleted", "deleted"]);
});

test("history pages merge without gaps or duplicates, up to a size limit", () => {
  const { chat, lobby } = chatInLobby();
  lobby.atStart = false;
  const all = Array.from({ length: 2000 }, (_, n) => makeMessage(n + 1));
  lobby.addPage(all.slice(1900), "all", false);
  for (let first = 1900; first > 0; first -= 100)
    lobby.addPage(all.slice(first - 100, first), "older", first === 100);
  assert.equal(lobby.messages[0].n, 1);
  assert.ok(lobby.atStart && !lobby.atEnd);
  chat.receiveMessage(makeMessage(2001)); // This is past the loaded range, so a later page delivers it.
  while (!lobby.atEnd) {
    const next = lobby.messages.at(-1).n;
    lobby.addPage([...all, makeMessage(2001)].slice(next, next + 100), "newer", next >= 1901);
    const numbers = lobby.messages.map(({ n }) => n);
    assert.deepEqual(numbers, numbers.map((_, i) => numbers[0] + i));
    assert.ok(numbers.length <= 400);
  }
  assert.equal(lobby.messages.at(-1).n, 2001);
});

test("old messages are evicted while the user follows a busy room", () => {
  const { chat, lobby } = chatInLobby();
  for (let n = 1; n <= 5000; n += 1) chat.receiveMessage(makeMessage(n));
  assert.ok(lobby.messages.length <= 600);
});

test("new messages do not evict the ones that the user has scrolled up to", () => {
  const { chat, lobby } = chatInLobby();
  chat.receiveMessage(makeMessage(1));
  lobby.scrollPosition = { key: "somewhere", offset: 0 };
  for (let n = 2; n <= 5000; n += 1) chat.receiveMessage(makeMessage(n));
  assert.equal(lobby.messages[0].n, 1);
  assert.ok(lobby.messages.length <= 800 && !lobby.atEnd);
});

test("a pending message keeps its row when the node confirms it", () => {
  const { chat, lobby } = chatInLobby();
  const pending = { token: "t1", room: "#lobby", text: "hi", time: NOON, isSent: true, arrivals: new Set() };
  chat.outbox.push(pending);
  const written = chat.rows(lobby, []).at(-1);
  assert.deepEqual([written.kind, written.key], ["written", "t1"]);
  const ours = makeMessage(1, { author: ME, text: "hi" });
  chat.receiveMessage(ours);
  assert.deepEqual(kinds(chat, lobby), ["day", "line"]);
  assert.equal(chat.rows(lobby, []).at(-1).key, "t1");
  chat.written(pending, ours.id);
  assert.deepEqual(chat.outbox, []);
});

test("identical text sent from another window does not replace a pending message", () => {
  const { chat, lobby } = chatInLobby();
  const pending = { token: "t1", room: "#lobby", text: "ok", time: NOON, isSent: true, arrivals: new Set() };
  chat.outbox.push(pending);
  chat.receiveMessage(makeMessage(1, { author: ME, text: "ok" }));
  chat.written(pending, `${ME}/1/2`);
  assert.deepEqual(kinds(chat, lobby), ["day", "line", "written"]);
  chat.receiveMessage(makeMessage(2, { author: ME, text: "ok" }));
  assert.deepEqual(kinds(chat, lobby), ["day", "line", "line"]);
});

test("a deletion is not undone by a page that was read before it", () => {
  const { chat, lobby } = chatInLobby();
  lobby.fetching = Symbol();
  const updated = makeMessage(1, { text: "", redacted: true });
  chat.receiveMessage(makeMessage(2, { kind: "redact", target: updated.id, updated }));
  lobby.addPage([makeMessage(1)], "all", true);
  assert.deepEqual(texts(lobby), [""]);
});

test("a muted room shows its messages, except those of muted people", () => {
  const { chat, lobby } = chatInLobby();
  lobby.is_muted = true;
  chat.personChanged({ id: "spammer", is_muted: true });
  chat.receiveMessage(makeMessage(1, { is_muted: true }));
  chat.receiveMessage(makeMessage(2, { is_muted: true, author: "spammer" }));
  assert.deepEqual(texts(lobby), ["line 1"]);
});

test("the unread divider precedes the first unread message that is not late", () => {
  const { chat, lobby } = chatInLobby();
  lobby.newAfter = 2;
  for (const message of [makeMessage(1), makeMessage(2), makeMessage(3, { second: 0, late: true }), makeMessage(4)])
    chat.receiveMessage(message);
  assert.deepEqual(kinds(chat, lobby), ["day", "line", "line", "line", "new", "line"]);
});

test("a late message is attributed to the reconnection closest to its arrival", () => {
  const { chat, lobby } = chatInLobby();
  for (const message of [makeMessage(2), makeMessage(41, { second: 1, late: true })]) chat.receiveMessage(message);
  const updates = [10, 40, 70].map((s) => ({ type: "back", time: NOON + s * 1000 }));
  const notices = chat.rows(lobby, updates).filter(({ kind }) => kind === "news");
  assert.deepEqual(notices.map(({ late }) => late.length), [0, 1, 0]);
});

test("a receipt also covers earlier messages from the same author", () => {
  const { chat } = chatInLobby();
  chat.addReceipt({ id: `${ME}/1/5`, have: ["anna", "bert"], of: 3, members: 3 });
  assert.equal(chat.receiptOf(makeMessage(4, { author: ME })).have.length, 2);
  assert.equal(chat.receiptOf(makeMessage(6, { author: ME })), null);
  assert.equal(chat.receiptOf(makeMessage(4)), null);
});

const member = (name, status = "alive", more = {}) => ({
  ...{ name, status, id: name, address: "10.0.0.1:7946", rtt_ms: 1, tags: {} },
  ...{ since: at(0), cause: status === "dead" ? "unresponsive" : null, ...more },
});

function cluster(...members) {
  const view = new Cluster("anna");
  for (const each of [member("anna"), ...members]) view.memberChanged(each);
  return view;
}

test("a partition produces one notice naming the members, and recovery another", () => {
  const view = cluster(member("bert"), member("clara"), member("dora"));
  assert.deepEqual(view.summary(NOON), { isBad: false, text: "4 online" });
  view.memberChanged(member("bert", "dead", { since: at(60) }));
  view.memberChanged(member("clara", "dead", { since: at(62) }));
  assert.match(view.summary(NOON).text, /^2 online · bert and clara unreachable since \d\d:\d1$/);
  assert.equal(view.groups.length, 1);
  assert.equal(updateText(view.updates[0]).split(".")[0], "bert and clara can't be reached");
  assert.equal(view.memberChanged(member("bert", "alive", { since: at(99) })), "back");
  assert.equal(updateText(view.updates[1]), "bert is back online.");
});

test("a crashed member is reported as offline rather than unreachable", () => {
  const view = cluster(member("bert"), member("clara", "dead", { cause: "crashed" }));
  assert.deepEqual(view.summary(NOON), {
    isBad: false,
    text: "2 online · clara is offline",
  });
});

for (const size of [1, 2, 3, 16, 100, 500])
  test(`the diagram fits ${size} members without overlap`, () => {
    const names = Array.from({ length: size - 1 }, (_, i) => `m${i}`);
    const view = cluster(
      ...names.map((name, i) => member(name, i % 3 ? "alive" : "dead", { since: at(i % 2) })),
    );
    const { dots, height } = layout(view);
    assert.equal(new Set(dots.map(({ member: { name } }) => name)).size, size);
    assert.equal(dots[0].member.name, "anna");
    for (const { x, y, dot } of dots)
      assert.ok(x >= dot && x <= 350 - dot && y >= dot && y <= height - dot);
    for (const [i, a] of dots.entries())
      for (const b of dots.slice(i + 1))
        assert.ok(Math.hypot(a.x - b.x, a.y - b.y) > a.dot, `${a.member.name} on ${b.member.name}`);
  });

test("the ring layout returns one position per member", () => {
  for (let size = 1; size < 600; size += 7) assert.equal(ring(size, 100, 90).length, size);
});

test("bidirectional overrides and invisible characters are escaped", () => {
  assert.equal(words.plain("a\u202eb\u0007\n\tc"), "a\\u202eb\\u0007\n\tc");
  assert.equal(words.nameOf("an\u200bna b\u00a0c"), "an\\u200bna b\\u00a0c");
  assert.equal(words.plain("👩‍👩‍👧 日本語 שלום"), "👩‍👩‍👧 日本語 שלום");
});

const text = (content) => ({ type: "text", text: content });
const link = (url, label) => ({ type: "link", url, children: [text(label)] });

/** Describe rendered spans as markup without attributes. */
function markup(node) {
  if (Array.isArray(node)) return node.map(markup).join("");
  return node?.type ? `<${node.type}>${markup(node.props.children)}</${node.type}>` : node;
}

test("a link shows its URL unless its text is the URL", () => {
  const render = (url, label) => markup(renderSpans([link(url, label)]));
  assert.equal(render("http://www.a.example", "www.a.example"), "<a>www.a.example</a>");
  assert.equal(render("https://b.example", "https://a.example"), "<a>https://a.example</a><span> (https://b.example/)</span>");
  assert.match(render("https://a.example\u200b@b.example", "https://a.example\u200b@b.example"), /<span>/);
  assert.equal(render("javascript:alert(1)", "click"), "click");
});

test("a span of an unknown type shows its content", () => {
  const spans = [{ type: "spoiler", children: [text("a")] }, { type: "math", text: "b" }];
  assert.equal(markup(renderSpans(spans)), "ab");
});

test("long messages are truncated by characters, lines and list items", () => {
  const limits = { characters: 10, lines: 3 };
  const preview = (...spans) => {
    const result = truncate(spans, limits);
    return textOf(result.spans) + (result.isTruncated ? "…" : "");
  };
  const item = { type: "item", children: [text("x")] };
  assert.equal(preview(text("a\nb\nc")), "a\nb\nc");
  assert.equal(preview(text("a\nb\nc\nd")), "a\nb\nc…");
  assert.equal(preview(text("12345"), { type: "bold", children: [text("678901")] }), "1234567890…");
  assert.equal(preview({ type: "list", children: Array(99).fill(item) }), "x  x…");
});

test("times are local, and dates include the year unless it is the current one", () => {
  const then = new Date(2025, 6, 6, 9, 5);
  assert.equal(words.clock(then), "09:05");
  assert.equal(words.day(then, then), "Sunday 6 July");
  assert.equal(words.day(then, NOON), "Sunday 6 July 2025");
});
