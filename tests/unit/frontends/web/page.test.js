/**
 * What the page makes of what the node tells. `test_page.py` runs it under node, beside
 * copies of the page's files.
 */

import assert from "node:assert/strict";
import test from "node:test";

import { layout, ring } from "./layout.js";
import { Cluster, newsText } from "./members.js";
import { Chat } from "./state.js";
import * as words from "./words.js";

const ME = "a".repeat(64);
const OTHER = "b".repeat(64);
const NOON = Date.parse("2026-12-24T12:00:00Z");
const at = (seconds) => new Date(NOON + seconds * 1000).toISOString();

/** Someone who has looked into #lobby, which is empty. */
function chatting() {
  const chat = new Chat();
  chat.me = { name: "anna", id: ME, nick: "anna" };
  const lobby = chat.room("#lobby");
  Object.assign(lobby, { joined: true, asked: true, atStart: true });
  return { chat, lobby };
}

/** A line that arrives as number *n*; it was said *n* seconds after noon. */
function line(n, more = {}) {
  const { author = OTHER, second = n } = more;
  return {
    ...{ n, id: `${author}/1/${n}`, author, seq: n, room: "#lobby", kind: "say" },
    ...{ nick: author === ME ? "anna" : "bert", text: `line ${n}`, late: false },
    ...{ time: at(second), arrived: at(n), order: String(second).padStart(9, "0") },
    ...more,
  };
}

const texts = (room) => room.lines.map(({ text }) => text);
const kinds = (chat, room, news = []) => chat.rows(room, news).map(({ kind }) => kind);

test("a line stands where all nodes have it, whenever it comes", () => {
  const { chat, lobby } = chatting();
  for (const one of [line(1), line(3), line(4, { second: 2, late: true }), line(3)])
    chat.said(one);
  assert.deepEqual(texts(lobby), ["line 1", "line 4", "line 3"]);
});

test("pages of history join without gap or repeat, and what is held has a bound", () => {
  const { chat, lobby } = chatting();
  lobby.atStart = false;
  const all = Array.from({ length: 2000 }, (_, n) => line(n + 1));
  lobby.addPage(all.slice(1900), "all", false);
  for (let first = 1900; first > 0; first -= 100)
    lobby.addPage(all.slice(first - 100, first), "older", first === 100);
  assert.equal(lobby.lines[0].n, 1);
  assert.ok(lobby.atStart && !lobby.atEnd);
  chat.said(line(2001)); // belongs below what is held: it comes with a page
  while (!lobby.atEnd) {
    const next = lobby.lines.at(-1).n;
    lobby.addPage([...all, line(2001)].slice(next, next + 100), "newer", next >= 1901);
    const numbers = lobby.lines.map(({ n }) => n);
    assert.deepEqual(numbers, numbers.map((_, i) => numbers[0] + i));
    assert.ok(numbers.length <= 400);
  }
  assert.equal(lobby.lines.at(-1).n, 2001);
});

test("an hour of talk leaves no more lines than a screen needs", () => {
  const { chat, lobby } = chatting();
  for (let n = 1; n <= 5000; n += 1) chat.said(line(n), lobby);
  assert.ok(lobby.lines.length <= 600);
  assert.equal(lobby.unread, 0);
});

test("what the user reads further up is not taken away by what comes", () => {
  const { chat, lobby } = chatting();
  chat.said(line(1));
  lobby.place = { key: "somewhere", offset: 0 };
  for (let n = 2; n <= 5000; n += 1) chat.said(line(n));
  assert.equal(lobby.lines[0].n, 1);
  assert.equal(lobby.below, 4999);
  assert.ok(lobby.lines.length <= 800 && !lobby.atEnd);
});

test("an own line is one row from the key press on", () => {
  const { chat, lobby } = chatting();
  const one = { token: "t1", room: "#lobby", text: "hi", time: NOON, isAsked: true };
  chat.outbox.push(one);
  const written = chat.rows(lobby, []).at(-1);
  assert.deepEqual([written.kind, written.key], ["written", "t1"]);
  const own = line(1, { author: ME, text: "hi" });
  chat.said(own);
  assert.deepEqual(kinds(chat, lobby), ["day", "line"]);
  assert.equal(chat.rows(lobby, []).at(-1).key, "t1");
  chat.written(one, own.id);
  assert.deepEqual(chat.outbox, []);
});

test("the same words from another window take nobody's place", () => {
  const { chat, lobby } = chatting();
  const one = { token: "t1", room: "#lobby", text: "ok", time: NOON, isAsked: true };
  chat.outbox.push(one);
  chat.said(line(1, { author: ME, text: "ok" }));
  chat.written(one, `${ME}/1/2`);
  assert.deepEqual(kinds(chat, lobby), ["day", "line", "written"]);
  chat.said(line(2, { author: ME, text: "ok" }));
  assert.deepEqual(kinds(chat, lobby), ["day", "line", "line"]);
});

test("what was read in another face is read here", () => {
  const { chat, lobby } = chatting();
  chat.marked({ room: "#lobby", n: 3, unread: 2, newest: 5 });
  chat.marked({ room: "@bert", n: 0, unread: 1, newest: 4 });
  chat.said(line(6));
  assert.deepEqual([lobby.unread, chat.calls], [3, 1]);
  chat.marked({ room: "#lobby", n: 5 });
  assert.equal(lobby.unread, 3);
  chat.marked({ room: "#lobby", n: 6 });
  chat.marked({ room: "@bert", n: 4 });
  assert.deepEqual([lobby.unread, chat.calls, chat.waiting], [0, 0, []]);
});

test("only who is spoken to is called, and never by what is muted", () => {
  const { chat } = chatting();
  const called = (text, more) =>
    Boolean(chat.said(line(chat.newest + 1, { text, ...more })).called);
  assert.ok(called("Anna, are you there?"));
  assert.ok(called("hi", { room: "@bert", kind: "private" }));
  assert.ok(!called("annabel is here"));
  assert.ok(!called("anna!", { muted: "@bert" }));
  assert.ok(!called("anna!", { author: ME }));
});

test("the new line stands above the first line that is new, and not above late ones", () => {
  const { chat, lobby } = chatting();
  lobby.newAfter = 2;
  for (const one of [line(1), line(2), line(3, { second: 0, late: true }), line(4)])
    chat.said(one);
  assert.deepEqual(kinds(chat, lobby), ["day", "line", "line", "line", "new", "line"]);
});

test("a late line is put down to one return: the nearest", () => {
  const { chat, lobby } = chatting();
  for (const one of [line(2), line(41, { second: 1, late: true })]) chat.said(one);
  const news = [10, 40, 70].map((s) => ({ what: "back", time: NOON + s * 1000 }));
  const told = chat.rows(lobby, news).filter(({ kind }) => kind === "news");
  assert.deepEqual(told.map(({ late }) => late.length), [0, 1, 0]);
});

test("who has a later line has the earlier ones", () => {
  const { chat } = chatting();
  chat.got({ id: `${ME}/1/5`, have: ["anna", "bert"], of: 3, members: 3 });
  assert.equal(chat.receiptOf(line(4, { author: ME })).have.length, 2);
  assert.equal(chat.receiptOf(line(6, { author: ME })), null);
  assert.equal(chat.receiptOf(line(4)), null);
});

const member = (name, status = "alive", more = {}) => ({
  ...{ name, status, id: name, address: "10.0.0.1:7946", rtt_ms: 1, tags: {} },
  ...{ since: at(0), cause: status === "dead" ? "unresponsive" : null, ...more },
});

function cluster(...members) {
  const one = new Cluster("anna");
  for (const each of [member("anna"), ...members]) one.memberChanged(each);
  return one;
}

test("a split is told once, by the names of whom it took, and so is its end", () => {
  const one = cluster(member("bert"), member("clara"), member("dora"));
  assert.deepEqual(one.summary(NOON), { isBad: false, text: "whole: all 4 members are here" });
  one.memberChanged(member("bert", "dead", { since: at(60) }));
  one.memberChanged(member("clara", "dead", { since: at(62) }));
  assert.match(one.summary(NOON).text, /^cut off from bert and clara since \d\d:\d1$/);
  assert.equal(one.groups.length, 1);
  assert.equal(newsText(one.news[0]).split(".")[0], "bert and clara can't be reached");
  assert.equal(one.memberChanged(member("bert", "alive", { since: at(99) })), "back");
  assert.equal(newsText(one.news[1]), "bert is back.");
});

test("a process that has ended is offline, not cut off", () => {
  const one = cluster(member("bert"), member("clara", "dead", { cause: "crashed" }));
  assert.deepEqual(one.summary(NOON), {
    isBad: false,
    text: "2 of 3 members are here; clara is offline",
  });
});

for (const size of [1, 2, 3, 16, 100, 500])
  test(`${size} members have a place each, within the picture`, () => {
    const names = Array.from({ length: size - 1 }, (_, i) => `m${i}`);
    const one = cluster(
      ...names.map((name, i) => member(name, i % 3 ? "alive" : "dead", { since: at(i % 2) })),
    );
    const { dots, height } = layout(one);
    assert.equal(new Set(dots.map(({ member: { name } }) => name)).size, size);
    assert.equal(dots[0].member.name, "anna");
    for (const { x, y, dot } of dots)
      assert.ok(x >= dot && x <= 350 - dot && y >= dot && y <= height - dot);
    for (const [i, a] of dots.entries())
      for (const b of dots.slice(i + 1))
        assert.ok(Math.hypot(a.x - b.x, a.y - b.y) > a.dot, `${a.member.name} on ${b.member.name}`);
  });

test("every ring is filled", () => {
  for (let size = 1; size < 600; size += 7) assert.equal(ring(size, 100, 90).length, size);
});

test("nothing that others write can turn or hide text", () => {
  assert.equal(words.plain("a\u202eb\u0007\n\tc"), "a\\u202eb\\u0007\n\tc");
  assert.equal(words.nameOf("an\u200bna b\u00a0c"), "an\\u200bna b\\u00a0c");
  assert.equal(words.plain("👩‍👩‍👧 日本語 שלום"), "👩‍👩‍👧 日本語 שלום");
});

test("links are http and https, without what closes the sentence", () => {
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

test("rooms are spelled as the node spells them", () => {
  const { chat } = chatting();
  const typed = ["Straße", "#ΟΔΟΣ", "ırmak", "Cafe\u0301"];
  const names = typed.map((text) => chat.named(text));
  assert.deepEqual(names, ["#strasse", "#οδοσ", "#ırmak", "#caf\u00e9"]);
});

test("two of one nick have a conversation each, and the bare nick is neither", () => {
  const { chat } = chatting();
  chat.userChanged({ id: OTHER, nick: "Bob", node: "desk" });
  assert.equal(chat.named("@bob@desk"), "@bob");
  chat.userChanged({ id: "cccc", nick: "bob~cccc", node: "pi", conversation: "@bob@pi" });
  const names = ["@bob@desk", "@bob~cccc", "@bob"].map((text) => chat.named(text));
  assert.deepEqual(names, ["@bob@desk", "@bob@pi", "@bob"]);
});

test("who was named while the page was closed is called", () => {
  const { chat } = chatting();
  const found = ["anna: old", "anna: new", "annals"].map((text, n) => line(n + 1, { text }));
  chat.marked({ room: "#lobby", n: 1, unread: 2, newest: 3 }, found);
  assert.equal(chat.calls, 1);
});

test("a link ends where something in it can't be seen", () => {
  for (const hidden of ["\u200f", "\u200b", "\u202e"]) {
    const [link] = words.withLinks(words.plain(`https://a.example${hidden}@b.example`));
    assert.equal(link.href, "https://a.example");
  }
});

test("a line counts once, whether it or the node's count comes first", () => {
  const { chat, lobby } = chatting();
  chat.said(line(2));
  chat.marked({ room: "#lobby", n: 1, unread: 0, newest: 1 });
  assert.equal(lobby.unread, 1);
  chat.marked({ room: "#lobby", n: 1, unread: 2, newest: 3 });
  chat.said(line(3));
  assert.equal(lobby.unread, 2);
});

test("times are local, and a day has its year if that is another", () => {
  const then = new Date(2025, 6, 6, 9, 5);
  assert.equal(words.clock(then), "09:05");
  assert.equal(words.day(then, then), "Sunday 6 July");
  assert.equal(words.day(then, NOON), "Sunday 6 July 2025");
});

test("a conversation follows the new nick of whom it is with, and of nobody else", () => {
  const { chat } = chatting();
  const call = (id, nick, account = "bert") => chat.userChanged({ id, account, nick });
  const say = (n, room) => chat.said(line(n, { room, peer: OTHER }));
  const waiting = () => chat.waiting.map(({ name, unread }) => `${name} ${unread}`);
  say(1, "@bert");
  for (const nick of ["bert", "eve"]) call("e".repeat(64), nick);
  assert.deepEqual(waiting(), ["@bert 1"]);
  call(OTHER, "bert");
  say(2, "@bertie"); // faster than the news
  assert.deepEqual(call(OTHER, "Bertie"), { from: "@bert", to: "@bertie" });
  say(3, "@bert");
  chat.marked({ room: "@bert", n: 0, unread: 2, newest: 3 });
  assert.deepEqual(waiting(), ["@bertie 3"]);
  call(OTHER, "bert", "another");
  say(4, "@bert");
  assert.deepEqual(waiting(), ["@bertie 3", "@bert 1"]);
});
