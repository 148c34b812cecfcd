/** Tests for the window onto a conversation's history, and for its rows. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { buildRows } from "./conversation/rows.js";
import { MAX_MESSAGES, MAX_MESSAGES_AT_END, PAGE_SIZE, Timeline } from "./conversation/timeline.js";

const NOON = new Date(2026, 5, 1, 12).getTime();

function message(n, fields = {}) {
  const time = new Date(NOON).toISOString();
  return { id: `m${n}`, n, sort_key: String(n).padStart(6, "0"), sender: "anna", time, ...fields };
}

const range = (first, end) => Array.from({ length: end - first }, (_, index) => first + index);
const numbers = (timeline) => timeline.messages.map(({ n }) => n);

/** Create a timeline whose node has these messages, and which hides Mallory's. */
function timelineOf(history) {
  async function fetchPage({ before, after, oldest, limit }) {
    if (after || oldest)
      return history.filter(({ sort_key }) => sort_key > (after ?? "")).slice(0, limit);
    return history.filter(({ sort_key }) => !before || sort_key < before).slice(-limit);
  }
  return new Timeline(fetchPage, ({ sender }) => sender !== "mallory");
}

const historyOf = (length) => range(0, length).map((n) => message(n));

test("messages are shown once and in the agreed order, however they arrive", async () => {
  const timeline = timelineOf([message(1)]);
  await timeline.loadLatest();

  for (const n of [3, 2, 0, 3]) timeline.receive(message(n));

  assert.deepEqual(numbers(timeline), [0, 1, 2, 3]);
});

test("100,000 messages can be paged through in a bounded window without gaps", async () => {
  const total = 100_000;
  const timeline = new Timeline(
    async ({ before, limit }) => {
      const end = before ? Number(before) : total;
      return range(Math.max(0, end - limit), end).map((n) => message(n));
    },
    () => true,
  );
  await timeline.loadLatest();

  while (!timeline.hasOldest) {
    await timeline.loadOlder();
    const { messages } = timeline;
    assert.ok(messages.length <= MAX_MESSAGES);
    assert.equal(messages.at(-1).n - messages[0].n, messages.length - 1);
  }

  assert.deepEqual(numbers(timeline), range(0, MAX_MESSAGES));
});

test("a message outside the window is left for the page that contains it", async () => {
  const history = historyOf(500);
  const timeline = timelineOf(history);
  await timeline.loadAround(message(200).sort_key);

  history.push(message(500));
  timeline.receive(message(500));
  timeline.receive(message(3));
  assert.deepEqual(numbers(timeline), range(200 - PAGE_SIZE, 200 + PAGE_SIZE));

  while (!timeline.hasNewest) await timeline.loadNewer();
  assert.deepEqual(numbers(timeline), range(501 - MAX_MESSAGES, 501));
});

test("events that arrive while a page is in flight are applied to that page", async () => {
  const timeline = timelineOf([message(0), message(1, { reply_to: "m0", quote: "secret" })]);
  const deleted = message(0, { redacted: true, as_quote: "a deleted message" });

  const loading = timeline.loadLatest();
  timeline.receive(message(2, { target: "m0", updated: deleted }));
  timeline.receive(message(3));
  await loading;

  assert.deepEqual(numbers(timeline), [0, 1, 3]);
  assert.ok(timeline.find("m0").redacted);
  assert.equal(timeline.find("m1").quote, "a deleted message");
});

test("a page that is in flight is discarded when the user jumps elsewhere", async () => {
  const timeline = timelineOf(historyOf(500));
  await timeline.loadLatest();

  await Promise.all([timeline.loadOlder(), timeline.loadAround(message(0).sort_key)]);

  assert.deepEqual(numbers(timeline), range(0, PAGE_SIZE));
});

test("a busy room evicts old messages, but not the ones that the user is reading", async () => {
  const following = timelineOf(historyOf(10));
  const reading = timelineOf(historyOf(10));
  await Promise.all([following.loadLatest(), reading.loadLatest()]);
  reading.anchor = { id: "m0", offset: 0 };

  for (const n of range(10, 2000)) {
    following.receive(message(n));
    reading.receive(message(n));
  }

  assert.deepEqual(numbers(following), range(2000 - MAX_MESSAGES_AT_END, 2000));
  assert.deepEqual(numbers(reading), range(0, 2 * MAX_MESSAGES));
  assert.deepEqual([following.hasOldest, reading.hasNewest], [false, false]);
});

test("pages that contain only hidden messages are skipped", async () => {
  const flood = range(1, 999).map((n) => message(n, { sender: "mallory" }));
  const timeline = timelineOf([message(0), ...flood, message(999)]);

  await timeline.loadLatest();
  await timeline.loadOlder();

  assert.deepEqual(numbers(timeline), [0, 999]);
});

test("a group ends at another sender, a reply, a pause, a new day or the unread divider", () => {
  const later = (minutes) => ({ time: new Date(NOON + minutes * 60_000).toISOString() });
  const messages = [
    message(0),
    message(1),
    message(2, { sender: "ben" }),
    message(3, { sender: "ben", reply_to: "m0" }),
    message(4, { sender: "ben" }),
    message(5, { sender: "ben", ...later(6) }),
    message(6, { sender: "ben", ...later(24 * 60) }),
  ];

  const rows = buildRows(messages, "m4").map((row) => (row.isGrouped ? "grouped" : row.type));

  assert.equal(
    rows.join(" "),
    "day message grouped message message unread message message day message",
  );
});

test("a sender's wrong clock moves no message into or out of an outage", () => {
  const at = (seconds) => new Date(NOON + 1000 * seconds).toISOString();
  const moments = [
    { time: at(10), since: at(10), is_restored: false, text: "Lost" },
    { time: at(50), since: at(10), is_restored: true, text: "Restored" },
  ];
  for (const error of [-120, 0, 120]) {
    const theirs = (n, written, arrived) =>
      message(n, {
        time: at(written + error),
        arrived: at(arrived),
        is_delayed: arrived > written,
      });
    const ours = message(3, { time: at(30), arrived: at(30) });
    const messages = [
      theirs(1, 0, 0),
      theirs(2, 20, 51),
      ours,
      theirs(4, 40, 51),
      theirs(5, 60, 60),
    ];

    const rows = buildRows(messages, null, moments).map(
      (row) => row.moment?.text ?? row.message?.n,
    );

    assert.equal(rows.filter(Boolean).join(" "), "1 Lost 2 3 4 Restored 5");
  }
});
