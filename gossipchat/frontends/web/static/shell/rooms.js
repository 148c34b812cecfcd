/** The dialogs for browsing and creating rooms, starting a group and listing pinned messages. */

import { list, request } from "../api/client.js";
import { ConversationIcon, ConversationName } from "../conversation/label.js";
import { showMessage } from "../conversation/messages.js";
import { MessageSummary, useMessageQuery } from "../conversation/results.js";
import { plainText } from "../conversation/spans.js";
import { conversations, rememberConversation } from "../state/conversations.js";
import { currentConversation, openConversation, showConversation } from "../state/navigation.js";
import { people } from "../state/people.js";
import { ErrorMessage, useAction, useLoaded } from "../team/controls.js";
import { openRoomSettings } from "../team/room-settings.js";
import { Avatar, PersonName } from "../ui/avatar.js";
import { Button, IconButton } from "../ui/button.js";
import { closeAllDialogs, Dialog, openDialog } from "../ui/dialog.js";
import { formatTime, safeName, safeText } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { TextField } from "../ui/text-field.js";
import { errorText } from "../ui/toast.js";
import { html, useState } from "../vendor/preact.js";

/** @import { ConversationInfo, Message, PersonInfo, RoomInfo } from "../api/schema.js" */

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
  // The list of conversations leaves out rooms that have been quiet for a long time.
  const directory = useLoaded(() => list("rooms", { archived: true }));
  const quietRooms = (directory.value ?? []).filter(
    ({ room, topic }) =>
      !conversations.get(room) && `${room} ${topic}`.toLowerCase().includes(typed),
  );
  const count = rooms.length + quietRooms.length;

  /** @param {string} id */
  function open(id) {
    onClose();
    openConversation(id);
  }

  /** @param {RoomInfo} room */
  function renderQuietRoom({ room, kind, topic }) {
    return html`<li key=${room}>
      <button type="button" class="option result" onClick=${() => open(room)}>
        <span class="tile"><${Icon} name=${kind === "private" ? "lock" : "hash"} /></span>
        <span class="grow">
          <b class="row"><bdi class="truncate">${safeName(room.slice(1))}</bdi></b>
          <small class="truncate" dir="auto">${safeText(topic)}</small>
        </span>
      </button>
    </li>`;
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

  const rows = rooms.slice(0, MAX_SHOWN_ROOMS).map(renderRoom);
  rows.push(...quietRooms.slice(0, MAX_SHOWN_ROOMS - rows.length).map(renderQuietRoom));
  return html`<${Dialog} title="Browse rooms" class="room-browser large" onClose=${onClose}>
    <div class="row">
      <${TextField}
        label="Search rooms"
        isLabelHidden
        placeholder="Search rooms"
        class="grow"
        autofocus
        prefix=${html`<${Icon} name="search" class="dim" />`}
        value=${query}
        onValue=${setQuery}
      />
      <${Button} icon="plus" onClick=${() => openCreateRoom(query.trim())}>New room<//>
    </div>
    <ul class="search-results plain-list">${rows}</ul>
    ${count > rows.length && html`<p class="dim">Search to find the other ${count - rows.length}.</p>`}
    <p class="search-status dim" role="status">${count === 0 && "No rooms found"}</p>
  <//>`;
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
  const [error, setError] = useState(/** @type {string | null} */ (null));
  const [isBusy, setBusy] = useState(false);
  const bareName = name.trim().replace(/^[#&]/, "").replace(/\s+/g, "-").toLowerCase();

  /** @param {SubmitEvent} event */
  async function create(event) {
    event.preventDefault();
    const room = (isPrivate ? "&" : "#") + bareName;
    // The node would open the existing room, and replace its topic.
    if (!isPrivate && conversations.get(room)?.is_listed) {
      setError(`${room} already exists. You can find it under Browse rooms.`);
      return;
    }
    setBusy(true);
    try {
      const created = await request("create_room", {
        room,
        private: isPrivate,
        topic: topic.trim() || null,
      });
      await openConversation(created.room);
      closeAllDialogs();
      if (isPrivate && currentConversation.value) openRoomSettings(currentConversation.value);
    } catch (failure) {
      setError(errorText(failure));
      setBusy(false);
    }
  }

  /** @type {(value: boolean, title: string, description: string) => unknown} */
  const visibility = (value, title, description) => html`<label class="choice-row">
    <input type="radio" name="visibility" checked=${isPrivate === value} onChange=${() => setPrivate(value)} />
    <span><b>${title}</b><span class="small dim">${description}</span></span>
  </label>`;
  return html`<${Dialog} title="Create a room" onClose=${onClose}>
    <form class="dialog-body stack" onSubmit=${create}>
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
        ${visibility(false, "Public", "Everyone in your team can find and read it.")}
        ${visibility(true, "Private", "Encrypted. Only the people you invite can read it.")}
      </fieldset>
      ${isPrivate && html`<p class="small dim">Everyone in the team can see who is in this room, but not what is said.</p>`}
      <div class="dialog-actions">
        <${Button} onClick=${onClose}>Cancel<//>
        <${Button} type="submit" variant="primary" disabled=${!bareName || isBusy}>Create<//>
      </div>
    </form>
  <//>`;
}

/** The rest are found by searching. */
const MAX_SUGGESTIONS = 8;

export const openNewGroup = () => openDialog(NewGroup);

/** @param {{onClose: () => void}} props */
function NewGroup({ onClose }) {
  const [query, setQuery] = useState("");
  const [chosen, setChosen] = useState(/** @type {string[]} */ ([]));
  const { onSubmit, error, isBusy } = useAction();
  const typed = query.trim().toLowerCase();
  const others = people
    .values()
    .filter(({ is_self, is_removed, kind }) => !is_self && !is_removed && kind !== "bot")
    .sort((a, b) => (a.nick < b.nick ? -1 : 1));
  const matches = others
    .filter(({ nick, name }) => `@${nick} ${name}`.toLowerCase().includes(typed))
    .slice(0, MAX_SUGGESTIONS);
  // Everyone who will be able to read the conversation stays in view.
  const shown = others.filter((person) => chosen.includes(person.id) || matches.includes(person));

  async function start() {
    const group = await request("join", { room: chosen.map((id) => `@${id}`).join(",") });
    rememberConversation(group);
    showConversation(group.id);
    closeAllDialogs();
  }

  /** @param {PersonInfo} person */
  function renderPerson(person) {
    const isChosen = chosen.includes(person.id);
    const toggle = () =>
      setChosen(isChosen ? chosen.filter((id) => id !== person.id) : [...chosen, person.id]);
    return html`<label key=${person.id} class="choice-row">
      <input type="checkbox" checked=${isChosen} onChange=${toggle} />
      <${Avatar} person=${person} size=${24} /><${PersonName} person=${person} />
    </label>`;
  }

  return html`<${Dialog} title="New group message" onClose=${onClose}>
    <form class="dialog-body stack" onSubmit=${onSubmit(start)}>
      <${TextField} label="Search people" isLabelHidden placeholder="Search people" autofocus value=${query} onValue=${setQuery} />
      <fieldset class="choices"><legend>Choose at least two people</legend>${shown.map(renderPerson)}</fieldset>
      <${ErrorMessage} text=${error} />
      <div class="dialog-actions">
        <${Button} onClick=${onClose}>Cancel<//>
        <${Button} type="submit" variant="primary" disabled=${chosen.length < 2 || isBusy}>Start<//>
      </div>
    </form>
  <//>`;
}

/** @param {ConversationInfo} conversation */
export const openPins = (conversation) => openDialog(Pins, { conversation });

/** @param {{conversation: ConversationInfo, onClose: () => void}} props */
function Pins({ conversation, onClose }) {
  const room = conversation.id;
  const { messages, error, isLoading } = useMessageQuery(room, () => list("pins", { room }));
  const [refusal, setRefusal] = useState("");

  /** @param {Message} message */
  function renderPin(message) {
    const open = () => {
      onClose();
      showMessage(message);
    };
    const unpin = () =>
      request("unpin", { target: message.id }).catch((failure) => setRefusal(errorText(failure)));
    return html`<li key=${message.id} class="row">
      <button type="button" class="option result grow" onClick=${open}><${MessageSummary} message=${message} /></button>
      <${IconButton} icon="close" label="Unpin the message from ${safeName(message.nick)}" onClick=${unpin} />
    </li>`;
  }

  const isEmpty = messages.length === 0 && !isLoading;
  const emptyText =
    error ?? "Nothing is pinned yet. To pin a message, open its “More actions” menu.";
  return html`<${Dialog} title="Pinned messages" subtitle=${safeName(conversation.name)} class="large" onClose=${onClose}>
    <ul class="search-results plain-list">${messages.map(renderPin)}</ul>
    <p class="search-status dim" role="status">${isEmpty ? emptyText : refusal}</p>
  <//>`;
}
