/** Choosing, pasting and dropping files, and showing them until they are sent. */

import {
  currentConversation,
  currentThread,
  isConversationVisible,
} from "../../state/navigation.js";
import { IconButton } from "../../ui/button.js";
import { openDialogs } from "../../ui/dialog.js";
import { safeName, safeText } from "../../ui/format.js";
import { Icon } from "../../ui/icons.js";
import { showToast } from "../../ui/toast.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "../../vendor/preact.js";
import { draftOf } from "../draft.js";
import { focusComposer } from "../focus.js";
import { FileCard, Progress } from "./card.js";
import { formatSize, isImage, keepsLocation } from "./describe.js";

/** @import { AttachedFile, Draft } from "../draft.js" */
/** @import { Upload } from "./uploads.js" */

/** @type {Record<string, string>} */
const STAGE_LABELS = {
  queued: "Waiting",
  offline: "Waiting to reconnect",
  uploading: "Uploading",
  finishing: "Finishing…",
};

/** @param {{draft: Draft}} props */
export function AttachButton({ draft }) {
  const inputRef = useRef(/** @type {HTMLInputElement | null} */ (null));

  /** @param {Event & {currentTarget: HTMLInputElement}} event */
  function handleChange({ currentTarget: input }) {
    draft.attach([...(input.files ?? [])]);
    input.value = "";
    focusComposer();
  }

  return html`<${IconButton} icon="clip" label="Attach files" class="attach" onClick=${() => inputRef.current?.click()} />
    <input ref=${inputRef} type="file" multiple hidden onChange=${handleChange} />`;
}

/** Attach the files that are pasted or dropped anywhere to the open conversation. */
export function DropTarget() {
  const [isDragging, setDragging] = useState(false);

  useLayoutEffect(() => {
    const listening = new AbortController();
    const options = { signal: listening.signal };

    /** @param {DragEvent} event */
    function handleDrag(event) {
      if (!event.dataTransfer?.types.includes("Files")) return;
      event.preventDefault(); // The browser would navigate to a dropped file.
      const hasLeftWindow = event.type === "dragleave" && !event.relatedTarget;
      setDragging(event.type !== "drop" && !hasLeftWindow);
      if (event.type === "drop") attachToOpenConversation(event.dataTransfer.files);
    }

    for (const type of /** @type {const} */ (["dragover", "dragleave", "drop"]))
      addEventListener(type, handleDrag, options);
    addEventListener("paste", handlePaste, options);
    return () => listening.abort();
  }, []);

  const conversation = isDragging && targetConversation();
  if (!conversation) return null;
  return html`<div class="drop-target" role="status">
    <span class="tile"><${Icon} name="clip" /></span>
    <p>Drop to attach in <b><bdi>${safeName(conversation.name)}</bdi></b></p>
  </div>`;
}

function targetConversation() {
  const isInView = isConversationVisible.value && openDialogs.value.length === 0;
  return isInView ? currentConversation.value : null;
}

/** @param {ClipboardEvent} event */
function handlePaste(event) {
  const data = event.clipboardData;
  // Office programs add a picture of the text that is copied from them.
  const isRichText = data?.types.includes("text/plain") && data.types.includes("text/html");
  if (!data?.files.length || isRichText) return;
  event.preventDefault();
  attachToOpenConversation(data.files);
}

/** @param {FileList} files */
function attachToOpenConversation(files) {
  const conversation = targetConversation();
  if (!conversation) {
    showToast("To send a file, go to a conversation first.");
    return;
  }
  draftOf(conversation.id, currentThread.value).attach([...files]);
  focusComposer();
}

/**
 * The files that will be sent with a draft.
 *
 * @param {{draft: Draft}} props
 */
export function AttachedFiles({ draft }) {
  const files = draft.editing.value ? [] : draft.files.value;
  return html`<div class="attached-files" aria-live="polite">
    ${files.map((attached) => html`<${AttachedFileCard} key=${attached} draft=${draft} attached=${attached} />`)}
  </div>`;
}

/** @param {{draft: Draft, attached: AttachedFile}} props */
function AttachedFileCard({ draft, attached }) {
  const { file, isOriginal } = attached;

  function remove() {
    draft.files.value = draft.files.value.filter((other) => other !== attached);
    focusComposer();
  }

  const name = safeName(file.name);
  const action = html`<${IconButton} icon="close" label="Remove ${name}" onClick=${remove} />`;
  const choice = html`<label class="row">
    <input type="checkbox" aria-label="Send original of ${name}" checked=${isOriginal.value} onChange=${() => (isOriginal.value = !isOriginal.value)} />Send original
  </label>`;
  const hasMetadata = isImage(file) ? isOriginal.value : keepsLocation(file);
  return html`<${FileCard} name=${file.name} tile=${html`<${LocalPreview} file=${file} />`} action=${action}>
    <p class="file-details"><span>${formatSize(file.size)}</span>${isImage(file) && choice}</p>
    ${hasMetadata && html`<p class="small warn">Keeps metadata, such as your location.</p>`}
  <//>`;
}

/** @param {{file: File | null}} props */
function LocalPreview({ file }) {
  const [url, setUrl] = useState("");
  useEffect(() => {
    if (!file || !isImage(file)) return undefined;
    const created = URL.createObjectURL(file);
    setUrl(created);
    return () => URL.revokeObjectURL(created);
  }, [file]);
  return url
    ? html`<img class="tile" src=${url} alt="" draggable=${false} onError=${() => setUrl("")} />`
    : html`<span class="tile"><${Icon} name="file" /></span>`;
}

/**
 * The body of a message whose file the node does not have yet.
 *
 * @param {{upload: Upload}} props
 */
export function PendingUpload({ upload }) {
  const { name, size, text } = upload.record;
  const stage = upload.stage.value;

  function cancel() {
    upload.fail("You canceled the upload.");
    focusComposer();
  }

  // Once the node has the content, the message may be sent at any moment.
  const canCancel = stage !== "failed" && stage !== "finishing";
  const action = html`<${IconButton} icon="close" label="Cancel upload of ${safeName(name)}" onClick=${cancel} />`;
  const details =
    stage === "failed"
      ? html`<p class="file-details">${formatSize(size)}</p>`
      : html`<${Progress} label=${STAGE_LABELS[stage]} bytes=${upload.sentBytes.value} size=${size} />`;
  return html`<div class="pending-text" dir="auto">${safeText(text)}</div>
    <${FileCard} name=${name} tile=${html`<${LocalPreview} file=${upload.file} />`} action=${canCancel && action}>${details}<//>
    ${stage === "failed" && html`<${UploadFailure} upload=${upload} />`}`;
}

/** @param {{upload: Upload}} props */
function UploadFailure({ upload }) {
  /** @type {(label: string, action: () => unknown) => unknown} */
  const link = (label, action) => {
    const perform = () => {
      action();
      focusComposer();
    };
    return html`<button type="button" class="link" onClick=${perform}>${label}</button>`;
  };

  const reason = upload.error.value.replace(/^Not sent: /i, "");
  return html`<p class="send-failure" role="alert">
    <span>Not sent: ${reason}</span>
    ${upload.needsOriginal && link("Send original", () => upload.sendOriginal())}
    ${upload.file && !upload.needsOriginal && link("Retry", () => upload.send())}
    ${link("Edit", () => upload.revise())}${link("Delete", () => upload.discard())}
  </p>`;
}
