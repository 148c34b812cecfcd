/** The message box, with its completions and notices. */

import { isTouchScreen } from "../state/navigation.js";
import { people } from "../state/people.js";
import { PersonName } from "../ui/avatar.js";
import { Button, IconButton } from "../ui/button.js";
import { safeName, safeText } from "../ui/format.js";
import { Icon } from "../ui/icons.js";
import { useListbox } from "../ui/listbox.js";
import { isComposing } from "../ui/text-field.js";
import { html, useLayoutEffect, useRef, useState } from "../vendor/preact.js";
import { runsCommand } from "./commands.js";
import { complete, emojiBeforeCaret } from "./completion.js";
import { deleteMessage } from "./deleting.js";
import { draftOf } from "./draft.js";
import { EmojiButton } from "./emoji-picker.js";
import { AttachButton, AttachedFiles } from "./files/sending.js";
import { sendFiles } from "./files/uploads.js";
import { focusComposer, offerComposer } from "./focus.js";
import { jumpToLatest, timelineOf } from "./messages.js";
import { sendDraft } from "./outbox.js";
import { isInCodeBlock } from "./typed-code.js";
import { reportTyping } from "./typing.js";

/** @import { ConversationInfo, Message } from "../api/schema.js" */
/** @import { Completion } from "./completion.js" */
/** @import { Draft } from "./draft.js" */

const CODE_FENCE = "```";

const COMMAND = /^\s*\/\w+(\s|$)/;

/** The most that any node accepts in a message. */
const MAX_TEXT_BYTES = 30_000;

/** The fraction of the message list's height that Page Up and Page Down scroll by. */
const PAGE_SCROLL = 0.85;

/** @param {Message} message */
export const canEdit = (message) =>
  Boolean(message.is_own && !message.redacted && !message.summary);

/**
 * The composer must be keyed by its conversation and thread, so that not even the browser's undo
 * history carries text from one to another.
 *
 * @param {{conversation: ConversationInfo, thread: string | null}} props
 */
export function Composer({ conversation, thread }) {
  const draft = draftOf(conversation.id, thread);
  const boxRef = useRef(/** @type {HTMLTextAreaElement | null} */ (null));
  const box = () => /** @type {HTMLTextAreaElement} */ (boxRef.current);
  const [completion, setCompletion] = useState(/** @type {Completion | null} */ (null));
  const textBeforeCaret = () => box().value.slice(0, box().selectionStart);
  /** The emoji that the last key press put in place of its name, and the text up to there. */
  const replaced = useRef(/** @type {{word: string, emoji: string, text: string} | null} */ (null));
  const listbox = useListbox({
    count: completion?.suggestions.length ?? 0,
    resetKey: completion?.word ?? "",
    onChoose: acceptSuggestion,
  });
  const text = draft.text.value;
  const isEditing = draft.editing.value !== null;
  const hasFiles = draft.files.value.length > 0 && !isEditing;
  const isTooLong =
    !isEditing && !COMMAND.test(text) && new Blob([text.trimEnd()]).size > MAX_TEXT_BYTES;

  useLayoutEffect(offerComposer, []);

  useLayoutEffect(() => {
    if (!CSS.supports("field-sizing", "content")) fitHeight(box());
  }, [text]);

  /** @param {InputEvent} event */
  function handleInput(event) {
    handleChange();
    // Enter would accept a suggestion, and so change the end of the pasted text.
    if (event.inputType?.startsWith("insertFrom")) setCompletion(null);
    // A phone's keyboard pastes with `insertText` too, but not a single colon.
    const isTypedColon = event.inputType === "insertText" && event.data === ":";
    const found = isTypedColon && emojiBeforeCaret(textBeforeCaret());
    if (!found) return;
    insert(found.emoji, found.word.length);
    replaced.current = { ...found, text: textBeforeCaret() };
  }

  /**
   * Let Backspace restore an emoji's name. A phone's keyboard does not report it as a key.
   *
   * @param {InputEvent} event
   */
  function handleBeforeInput(event) {
    const last = replaced.current;
    const isBackspace =
      event.inputType === "deleteContentBackward" && box().selectionStart === box().selectionEnd;
    if (!isBackspace || !event.cancelable || last?.text !== textBeforeCaret()) return;
    event.preventDefault();
    insert(last.word, last.emoji.length);
  }

  function handleChange() {
    const { value } = box();
    replaced.current = null;
    draft.setText(value);
    if (draft.notice.value?.isError) draft.notice.value = null;
    setCompletion(complete(textBeforeCaret(), conversation.id));
    // A command may be addressed to someone else, which is nobody's business here.
    if (value.trim() && !value.trimStart().startsWith("/") && !isEditing && !thread)
      reportTyping(conversation.id);
  }

  /**
   * Replace the selection, along with some of the characters before it.
   *
   * @param {string} replacement
   */
  function insert(replacement, replacedLength = 0) {
    box().focus();
    box().selectionStart -= replacedLength;
    // Unlike `setRangeText`, this keeps the browser's undo history intact.
    document.execCommand("insertText", false, replacement);
  }

  /** @param {number} index */
  function acceptSuggestion(index) {
    if (!completion) return;
    const isCaretAfterWord = textBeforeCaret().endsWith(completion.word);
    if (isCaretAfterWord) insert(`${completion.suggestions[index].text} `, completion.word.length);
    setCompletion(null);
  }

  function insertCodeBlock() {
    const { value, selectionStart, selectionEnd } = box();
    const lineBreak = selectionStart === 0 || value[selectionStart - 1] === "\n" ? "" : "\n";
    const closingFence = `\n${CODE_FENCE}\n`;
    insert(
      `${lineBreak}${CODE_FENCE}\n${value.slice(selectionStart, selectionEnd)}${closingFence}`,
    );
    const insideBlock = box().selectionStart - closingFence.length;
    box().setSelectionRange(insideBlock, insideBlock);
  }

  function send() {
    setCompletion(null);
    box().focus();
    if (isTooLong) return; // The offer to send it as a file says why.
    const typed = draft.text.value;
    const edited = draft.editing.value;
    if (hasFiles && !runsCommand(typed)) {
      sendFiles(draft);
    } else if (typed.trim()) {
      sendDraft(draft);
    } else {
      if (edited) deleteMessage(timelineOf(conversation.id, thread).find(edited.id) ?? edited);
      return;
    }
    if (!isEditing) jumpToLatest(conversation.id, thread);
  }

  function sendAsFile() {
    if (!draft.attach([new File([text], "pasted-text.txt", { type: "text/plain" })])) return;
    draft.setText("");
    sendFiles(draft);
    focusComposer();
    jumpToLatest(conversation.id, thread);
  }

  /** @param {KeyboardEvent} event */
  function handleCompletionKey(event) {
    const isTypedOut = completion?.suggestions[listbox.selected].text === completion?.word;
    // A line can end in a bare `#` or `@`, which says nothing about the name that is meant.
    const isUnchosen = completion?.word.length === 1 && listbox.selected === 0;
    if (event.key === "Tab") {
      event.preventDefault();
      acceptSuggestion(listbox.selected);
    } else if (event.key === "Escape") {
      event.preventDefault();
      setCompletion(null);
    } else if (["ArrowLeft", "ArrowRight", "Home", "End"].includes(event.key)) {
      setCompletion(null);
    } else if (event.key !== "Enter" || !(isTypedOut || isUnchosen)) {
      listbox.handleKeyDown(event);
    }
  }

  /** @param {KeyboardEvent} event */
  function handleKeyDown(event) {
    if (isComposing(event) || event.shiftKey || event.altKey) return;
    if (completion) handleCompletionKey(event);
    if (event.defaultPrevented) return;

    // A touch keyboard has no Shift+Enter, so Enter starts a new line there.
    const startsLine = isTouchScreen() || isInCodeBlock(textBeforeCaret());
    if (event.key === "Enter" && (!startsLine || event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      send();
    } else if (event.key === "ArrowUp" && draft.isEmpty) {
      event.preventDefault();
      draft.setEditing(timelineOf(conversation.id, thread).messages.findLast(canEdit) ?? null);
    } else if (event.key === "PageUp" || event.key === "PageDown") {
      event.preventDefault();
      const list = box().closest(".sheet")?.querySelector(".message-list");
      list?.scrollBy(0, (event.key === "PageUp" ? -PAGE_SCROLL : PAGE_SCROLL) * list.clientHeight);
    }
  }

  const purpose = thread ? "Reply in thread" : `Message ${safeName(conversation.name)}`;
  const label = isEditing ? "Edit message" : purpose;
  return html`<div class="composer" data-thread=${thread ?? ""}>
    <${Notice} draft=${draft} />
    ${isTooLong && html`<${FileOffer} onAccept=${sendAsFile} />`}
    <${DraftMode} draft=${draft} />
    <${AttachedFiles} draft=${draft} />
    <div class="composer-box">
      ${completion && html`<${Suggestions} completion=${completion} listbox=${listbox} />`}
      <textarea
        ref=${boxRef}
        rows="1"
        dir="auto"
        enterkeyhint=${isTouchScreen() ? "enter" : "send"}
        aria-label=${label}
        placeholder=${hasFiles ? "Add a caption" : label}
        value=${text}
        onBeforeInput=${handleBeforeInput}
        onInput=${handleInput}
        onKeyDown=${handleKeyDown}
        onClick=${() => setCompletion(null)}
        onBlur=${() => setCompletion(null)}
        ...${listbox.fieldProps}
      ></textarea>
      <${AttachButton} draft=${draft} />
      <${IconButton} icon="code" label="Code block" class="desktop-only" onClick=${insertCodeBlock} />
      <${EmojiButton} label="Emoji" onPick=${insert} />
      <${IconButton} icon=${isEditing ? "check" : "send"} label=${isEditing ? "Save" : "Send"} class="send ${text.trim() || hasFiles ? "ready" : ""}" onClick=${send} />
    </div>
  </div>`;
}

/** @param {{completion: Completion, listbox: ReturnType<typeof useListbox>}} props */
function Suggestions({ completion, listbox }) {
  return html`<div class="popover suggestions">
    <p class="small dim truncate">${completion.title}</p>
    <div class="suggestion-list" aria-label=${completion.title} tabindex="0" ...${listbox.listProps}>
      ${completion.suggestions.map(({ content }, index) => html`<div class="option" ...${listbox.optionProps(index)}>${content}</div>`)}
    </div>
    <p class="key-hints desktop-only"><span><b>↑ ↓</b> Move</span><span><b>Tab</b> Select</span><span><b>Esc</b> Close</span></p>
  </div>`;
}

/**
 * The line that says whether the draft is an edit or a reply.
 *
 * @param {{draft: Draft}} props
 */
function DraftMode({ draft }) {
  const replyingTo = draft.replyingTo.value;
  const isEditing = draft.editing.value !== null;
  if (!isEditing && !replyingTo) return null;

  function cancel() {
    if (isEditing) draft.discardEdit();
    else draft.setReplyingTo(null);
    focusComposer();
  }

  const sender = people.get(replyingTo?.sender);
  const replyText = html`Replying to ${sender ? html`<b><${PersonName} person=${sender} /></b>` : "a message"}`;
  return html`<p class="draft-mode" role="status">
    <${Icon} name=${isEditing ? "edit" : "reply"} />
    <span class="truncate">${isEditing ? "Editing message" : replyText}</span>
    <span aria-hidden="true">·</span>
    <button type="button" class="link" onClick=${cancel}>Cancel</button>
  </p>`;
}

/** @param {{draft: Draft}} props */
function Notice({ draft }) {
  const notice = draft.notice.value;
  if (!notice) return null;

  function dismiss() {
    draft.notice.value = null;
    focusComposer();
  }

  return html`<div class="composer-notice ${notice.isError ? "is-error" : ""}">
    <p class="grow" role=${notice.isError ? "alert" : "status"} tabindex="0">${safeText(notice.text)}</p>
    <${IconButton} icon="close" label="Dismiss" onClick=${dismiss} />
  </div>`;
}

/** @param {{onAccept: () => void}} props */
function FileOffer({ onAccept }) {
  return html`<div class="composer-notice file-offer">
    <p class="grow" role="alert">This is too long for a message.</p>
    <${Button} variant="primary" onClick=${onAccept}>Send as a file<//>
  </div>`;
}

/** @param {HTMLTextAreaElement} box */
function fitHeight(box) {
  box.style.height = "auto";
  box.style.height = `${box.scrollHeight}px`;
}
