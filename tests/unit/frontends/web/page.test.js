/**
 * Unit tests for the web UI's state, layout and text formatting. `test_page.py` copies
 * this file next to the web UI's modules and runs it with Node.js.
 */

import assert from "node:assert/strict";
import test from "node:test";

import { layout, ring } from "./layout.js";
import { Cluster, updateText } from "./members.js";
import { Chat } from "./state.js";
import * as words from "./words.js";

const ME = "a".repeat(64);
const OTHER = "b".repeat(64);
const NOON = Date.parse("2026-12-24T12:00:00Z");
const at = (seconds) => new Date(NOON + seconds * 1000).toISOString();

/** Create the chat state of a user who has opened an empty #lobby. */
function chatInLobby() {
  const chat = new Chat();
  chat.me = { name: "anna", id: ME, nick: "anna" };
  const lobby = chat.room("#lobby");
  Object.assign(lobby, { joined: true, isRequested: true, atStart: true });
  return { chat, lobby };
}

/** Build the *n*th message to arrive. By default, it was sent *n* seconds after noon. */
function makeMessage(n, more = {}) {
  const { author = OTHER, second = n } = more;
  return {
    ...{ n, id: `${author}/1/${n}`, author, seq: n, room: "#lobby", kind: "say" },
    ...{ nick: author === ME ? "anna" : "bert", text: `line ${n}`, late: false },
    ...{ time: at(second), arrived: at(n), order: String(second).padStart(9, "0") },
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
  for (let n = 1; n <= 5000; n += 1) chat.receiveMessage(makeMessage(n), lobby);
  assert.ok(lobby.messages.length <= 600);
  assert.equal(lobby.unread, 0);
});

test("new messages do not evict the ones that the user has scrolled up to", () => {
  const { chat, lobby } = chatInLobby();
  chat.receiveMessage(makeMessage(1));
  lobby.scrollPosition = { key: "somewhere", offset: 0 };
  for (let n = 2; n <= 5000; n += 1) chat.receiveMessage(makeMessage(n));
  assert.equal(lobby.messages[0].n, 1);
  assert.equal(lobby.below, 4999);
  assert.ok(lobby.messages.length <= 800 && !lobby.atEnd);
});

test("a pending message keeps its row when the node confirms it", () => {
  const { chat, lobby } = chatInLobby();
  const pending = { token: "t1", room: "#lobby", text: "hi", time: NOON, isSent: true };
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
  const pending = { token: "t1", room: "#lobby", text: "ok", time: NOON, isSent: true };
  chat.outbox.push(pending);
  chat.receiveMessage(makeMessage(1, { author: ME, text: "ok" }));
  chat.written(pending, `${ME}/1/2`);
  assert.deepEqual(kinds(chat, lobby), ["day", "line", "written"]);
  chat.receiveMessage(makeMessage(2, { author: ME, text: "ok" }));
  assert.deepEqual(kinds(chat, lobby), ["day", "line", "line"]);
});

test("read marks from another frontend clear the unread counts", () => {
  const { chat, lobby } = chatInLobby();
  chat.marked({ room: "#lobby", n: 3, unread: 2, newest: 5 });
  chat.marked({ room: "@bert", n: 0, unread: 1, newest: 4 });
  chat.receiveMessage(makeMessage(6));
  assert.deepEqual([lobby.unread, chat.mentionCount], [3, 1]);
  chat.marked({ room: "#lobby", n: 5 });
  assert.equal(lobby.unread, 3);
  chat.marked({ room: "#lobby", n: 6 });
  chat.marked({ room: "@bert", n: 4 });
  assert.deepEqual([lobby.unread, chat.mentionCount, chat.waiting], [0, 0, []]);
});

test("only mentions and direct messages from other, unmuted users notify", () => {
  const { chat } = chatInLobby();
  const notifies = (text, more) =>
    Boolean(chat.receiveMessage(makeMessage(chat.newest + 1, { text, ...more })).mentioned);
  assert.ok(notifies("Anna, are you there?"));
  assert.ok(notifies("hi", { room: "@bert", kind: "private" }));
  assert.ok(!notifies("annabel is here"));
  assert.ok(!notifies("anna!", { muted: "@bert" }));
  assert.ok(!notifies("anna!", { author: ME }));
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

test("only http and https URLs become links, without trailing punctuation", () => {
  const hrefs = (text) => words.withLinks(text).flatMap((part) => part.href ?? []);
  assert.deepEqual(hrefs("see https://a.example/x_(y), or (http://b.example/z)."), [
    "https://a.example/x_(y)",
    "http://b.example/z",
  ]);
  assert.deepEqual(hrefs("javascript:alert(1) data:text/html,x ftp://c https://"), []);
  const text = 'a <b> https://a.example/?q=1&r="2" z';
  const joined = words.withLinks(text).map((part) => part.href ?? part);
  assert.equal(joined.join(""), text);
});

test("room names are casefolded and normalized the same way as on the node", () => {
  const { chat } = chatInLobby();
  const typed = ["Straße", "#ΟΔΟΣ", "ırmak", "Cafe\u0301"];
  const names = typed.map((text) => chat.named(text));
  assert.deepEqual(names, ["#strasse", "#οδοσ", "#ırmak", "#caf\u00e9"]);
});

test("two users with the same nick get separate conversations", () => {
  const { chat } = chatInLobby();
  chat.userChanged({ id: OTHER, nick: "Bob", node: "desk" });
  assert.equal(chat.named("@bob@desk"), "@bob");
  chat.userChanged({ id: "cccc", nick: "bob~cccc", node: "pi", conversation: "@bob@pi" });
  const names = ["@bob@desk", "@bob~cccc", "@bob"].map((text) => chat.named(text));
  assert.deepEqual(names, ["@bob@desk", "@bob@pi", "@bob"]);
});

test("mentions that arrived while the web UI was closed are counted", () => {
  const { chat } = chatInLobby();
  const found = ["anna: old", "anna: new", "annals"].map((text, n) => makeMessage(n + 1, { text }));
  chat.marked({ room: "#lobby", n: 1, unread: 2, newest: 3 }, found);
  assert.equal(chat.mentionCount, 1);
});

test("a link ends at the first invisible character", () => {
  for (const hidden of ["\u200f", "\u200b", "\u202e"]) {
    const [link] = words.withLinks(words.plain(`https://a.example${hidden}@b.example`));
    assert.equal(link.href, "https://a.example");
  }
});

test("an unread message counts once, whether it arrives before or after the node's count", () => {
  const { chat, lobby } = chatInLobby();
  chat.receiveMessage(makeMessage(2));
  chat.marked({ room: "#lobby", n: 1, unread: 0, newest: 1 });
  assert.equal(lobby.unread, 1);
  chat.marked({ room: "#lobby", n: 1, unread: 2, newest: 3 });
  chat.receiveMessage(makeMessage(3));
  assert.equal(lobby.unread, 2);
});

test("times are local, and dates include the year unless it is the current one", () => {
  const then = new Date(2025, 6, 6, 9, 5);
  assert.equal(words.clock(then), "09:05");
  assert.equal(words.day(then, then), "Sunday 6 July");
  assert.equal(words.day(then, NOON), "Sunday 6 July 2025");
});

test("a direct message conversation is renamed only when its own peer changes nick", () => {
  const { chat } = chatInLobby();
  const setNick = (id, nick, account = "bert") => chat.userChanged({ id, account, nick });
  const say = (n, room) => chat.receiveMessage(makeMessage(n, { room, peer: OTHER }));
  const waiting = () => chat.waiting.map(({ name, unread }) => `${name} ${unread}`);
  say(1, "@bert");
  for (const nick of ["bert", "eve"]) setNick("e".repeat(64), nick);
  assert.deepEqual(waiting(), ["@bert 1"]);
  setNick(OTHER, "bert");
  say(2, "@bertie"); // The message arrives before the nick change.
  assert.deepEqual(setNick(OTHER, "Bertie"), { from: "@bert", to: "@bertie" });
  say(3, "@bert");
  chat.marked({ room: "@bert", n: 0, unread: 2, newest: 3 });
  assert.deepEqual(waiting(), ["@bertie 3"]);
  setNick(OTHER, "bert", "another");
  say(4, "@bert");
  assert.deepEqual(waiting(), ["@bertie 3", "@bert 1"]);
});
