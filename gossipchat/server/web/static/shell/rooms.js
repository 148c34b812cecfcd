/** The dialogs for browsing and creating rooms. */

import { list, request } from "../api/client.js";
import { ConversationIcon, ConversationName } from "../conversation/label.js";
import { plainText } from "../conversation/spans.js";
import { conversations, unlisted } from "../state/conversations.js";
import { currentConversation, openConversation } from "../state/navigation.js";
import { everyone } from "../state/team.js";
import { openRoomSettings } from "../team/room-settings.js";
import { Button } from "../ui/button.js";
import { Radio, useAction, useLoaded } from "../ui/controls.js";
import { closeAllDialogs, Dialog, DialogActions, openDialog } from "../ui/dialog.js";
import { formatTime, safeText } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { SearchField, TextField } from "../ui/text-field.js";
import { html, useState } from "../vendor/preact.js";

/** @import { ConversationInfo, RoomInfo } from "../api/schema.js" */

/** Anyone can create any number of rooms, so the rest are found by searching. */
const MAX_SHOWN_ROOMS = 100;

export const openRoomBrowser = () => openDialog(RoomBrowser);
export const openCreateRoom = (initialName = "") => openDialog(CreateRoom, { initialName });

/** @param {{onClose: () => void}} props */
function RoomBrowser({ onClose }) {
  const [query, setQuery] = useState("");
  const typed = query.trim().toLowerCase();
  const rooms = conversations
    .values()
    .filter(
      ({ kind, is_group, is_listed, name, topic }) =>
        kind !== "direct" &&
        !is_group &&
        is_listed &&
        `${name} ${topic}`.toLowerCase().includes(typed),
    )
    .sort((a, b) => +a.is_archived - +b.is_archived || (a.sort_key < b.sort_key ? -1 : 1));
  // The list of conversations leaves out rooms that are empty or have been quiet for a long time.
  const directory = useLoaded(() => list("rooms", { archived: true }));
  const quietRooms = (directory.value ?? []).filter(
    ({ room, topic }) =>
      !conversations.get(room)?.is_listed && `${room} ${topic}`.toLowerCase().includes(typed),
  );
  const count = rooms.length + quietRooms.length;

  /** @param {string} id */
  function open(id) {
    onClose();
    openConversation(id, { joins: id.startsWith("#") });
  }

  /** @param {ConversationInfo} room */
  function renderRoom(room) {
    const activity = room.last ? `Last message ${formatTime(room.last)}` : "No messages yet";
    return html`<li key=${room.id}>
      <button type="button" class="option result" onClick=${() => open(room.id)}>
        <span class="tile"><${ConversationIcon} conversation=${room} /></span>
        <span class="grow">
          <b class="row"><${ConversationName} conversation=${room} /></b>
          <small class="truncate" dir="auto">${safeText(plainText(room.topic_spans)) || activity}</small>
        </span>
        <${RoomStanding} room=${room} />
      </button>
    </li>`;
  }

  const rows = [...rooms, ...quietRooms.map(asConversation)]
    .slice(0, MAX_SHOWN_ROOMS)
    .map(renderRoom);
  return html`<${Dialog} title="Browse rooms" class="room-browser large" onClose=${onClose}>
    <div class="row">
      <${SearchField} label="Search rooms" class="grow" autofocus value=${query} onValue=${setQuery} />
      <${Button} icon="plus" onClick=${() => openCreateRoom(query.trim())}>New room<//>
    </div>
    <ul class="search-results plain-list">${rows}</ul>
    ${count > rows.length && html`<p class="dim">Search to find the other ${count - rows.length}.</p>`}
    <p class="search-status dim" role="status">${count === 0 && "No rooms found"}</p>
  <//>`;
}

/** @type {(info: RoomInfo) => ConversationInfo} */
function asConversation({ room, topic, is_archived, last }) {
  const topicSpan = /** @type {const} */ ({ type: "text", text: topic });
  return { ...unlisted(room, room), topic_spans: [topicSpan], is_archived, last };
}

/** @param {{room: ConversationInfo}} props */
function RoomStanding({ room }) {
  if (room.is_archived) return html`<span class="small dim">Archived</span>`;
  if (room.is_joined)
    return html`<span class="row small dim"><${Icon} name="check" class="ok" />Joined</span>`;
  return html`<span class="button">${room.kind === "public" ? "Join" : "Open"}</span>`;
}

/** @param {{initialName: string, onClose: () => void}} props */
function CreateRoom({ initialName, onClose }) {
  const [name, setName] = useState(initialName);
  const [topic, setTopic] = useState("");
  const [isPrivate, setPrivate] = useState(false);
  const { onSubmit, error, isBusy } = useAction();
  const bareName = name.trim().replace(/^[#&]/, "").replace(/\s+/g, "-").toLowerCase();

  async function create() {
    const room = (isPrivate ? "&" : "#") + bareName;
    // The node would open the existing room, and replace its topic.
    if (!isPrivate && conversations.get(room)?.is_listed) {
      throw new Error(`${room} already exists. You can find it under Browse rooms.`);
    }
    const created = await request("create_room", {
      room,
      private: isPrivate,
      topic: topic.trim() || null,
    });
    await openConversation(created.room);
    closeAllDialogs();
    if (isPrivate && currentConversation.value) openRoomSettings(currentConversation.value);
  }

  /** @type {(value: boolean, title: string, description: string) => unknown} */
  function visibility(value, title, description) {
    return html`<${Radio} name="visibility" checked=${isPrivate === value} onChange=${() => setPrivate(value)}>
      <span><b>${title}</b><small>${description}</small></span>
    <//>`;
  }
  return html`<${Dialog} title="Create a room" onClose=${onClose}>
    <form class="dialog-body stack" onSubmit=${onSubmit(create)}>
      <${TextField}
        label="Name"
        placeholder="For example, release-planning"
        autofocus
        prefix=${html`<${Icon} name=${isPrivate ? "lock" : "hash"} class="dim" />`}
        value=${name}
        onValue=${setName}
        error=${error}
      />
      <${TextField} label="Topic (optional)" value=${topic} onValue=${setTopic} />
      <fieldset class="choices">
        <legend>Who can read it?</legend>
        ${visibility(false, "Public", `${everyone.value} can find and read it.`)}
        ${visibility(true, "Private", "Encrypted. Only the people you invite can read it.")}
      </fieldset>
      ${isPrivate && html`<p class="small dim">${everyone.value} can see who is in this room, but not its messages.</p>`}
      <${DialogActions} onCancel=${onClose} type="submit" disabled=${!bareName || isBusy}>Create<//>
    </form>
  <//>`;
}
