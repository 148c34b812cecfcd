/** A message's file: an inline image that opens a viewer, or a card. */

import { connectionState } from "../../api/client.js";
import { connectedCount } from "../../network/state.js";
import { currentThread } from "../../state/navigation.js";
import { IconButton } from "../../ui/button.js";
import { Dialog, openDialog } from "../../ui/dialog.js";
import { formatTime, safeName } from "../../ui/format.js";
import { html, useEffect, useState } from "../../vendor/preact.js";
import { timelineOf } from "../messages.js";
import { Copies, DownloadCard, FileName } from "./card.js";
import { previewSize } from "./describe.js";
import { fetchFile, useFileStatus } from "./downloads.js";

/** @import { AttachmentInfo, Message } from "../../api/schema.js" */

/** The viewer shows only the thumbnail of a larger image. */
const MAX_VIEWED_BYTES = 64 * 2 ** 20;

/** The limits that an honest sender's node applies, in pixels. */
const MAX_THUMBNAIL_PIXELS = 720 * 720;
const MAX_IMAGE_PIXELS = 64_000_000;

/** @param {{message: Message, attachment: AttachmentInfo}} props */
export function Attachment({ message, attachment }) {
  const status = useFileStatus(attachment);
  const isOwn = message.is_own;
  if (!attachment.thumbnail_url) {
    return html`<${DownloadCard} attachment=${attachment} status=${status} isOwn=${isOwn} />`;
  }
  return html`<${InlineImage} message=${message} attachment=${attachment} status=${status} />`;
}

/** @param {{message: Message, attachment: AttachmentInfo, status: AttachmentInfo["status"]}} props */
function InlineImage({ message, attachment, status }) {
  // A thumbnail that has failed is requested again when any of these changes.
  const circumstances = `${connectionState.value} ${connectedCount.value} ${status.state === "stored"}`;
  const [failedUnder, setFailedUnder] = useState("");
  if (failedUnder === circumstances) {
    return html`<${DownloadCard} attachment=${attachment} status=${status} isOwn=${message.is_own} note="No preview" />`;
  }

  const { width, height } = previewSize(attachment);
  const name = safeName(attachment.name);
  const open = () => openDialog(Viewer, { conversationId: message.conversation, id: message.id });
  return html`<button type="button" class="inline-image" style=${{ width: `${width}px`, aspectRatio: `${width} / ${height}` }} aria-label="View ${name}" onClick=${open}>
      <${CheckedImage} src=${attachment.thumbnail_url} alt=${name} maxPixels=${MAX_THUMBNAIL_PIXELS} onError=${() => setFailedUnder(circumstances)} />
    </button>
    ${message.is_own && html`<p class="file-details"><${Copies} status=${status} /></p>`}`;
}

/**
 * An image that stays hidden until its real size is known. The sender can lie about the size,
 * and drawing a decompression bomb would freeze the tab.
 *
 * @param {{src: string, alt: string, maxPixels: number, onLoad?: () => void, onError: () => void}} props
 */
function CheckedImage({ src, alt, maxPixels, onLoad, onError }) {
  const [isChecked, setChecked] = useState(false);

  /** @param {Event & {currentTarget: HTMLImageElement}} event */
  function check({ currentTarget: image }) {
    if (image.naturalWidth * image.naturalHeight > maxPixels) {
      onError();
      return;
    }
    setChecked(true);
    onLoad?.();
  }

  return html`<img class=${isChecked ? "" : "unchecked"} loading="lazy" draggable=${false} src=${src} alt=${alt} onLoad=${check} onError=${onError} />`;
}

/** @param {{conversationId: string, id: string, onClose: () => void}} props */
function Viewer({ conversationId, id, onClose }) {
  const [shownId, setShownId] = useState(id);
  const timeline = timelineOf(conversationId, currentThread.peek());
  timeline.revision.track();
  const images = timeline.messages.filter(({ attachment }) => attachment?.thumbnail_url);
  const index = images.findIndex((image) => image.id === shownId);
  const message = images[index];

  // A deleted image must not stay on the screen.
  useEffect(() => {
    if (!message) onClose();
  }, [message]);
  if (!message?.attachment) return null;

  /** @param {number} offset */
  const step = (offset) => setShownId(images[(index + offset + images.length) % images.length].id);

  /** @param {KeyboardEvent & {target: Element}} event */
  function handleKeyDown({ key, target }) {
    const offset = { ArrowLeft: -1, ArrowRight: 1 }[key];
    // In a zoomed image, the arrow keys scroll.
    if (offset && !target.closest(".zoomed")) step(offset);
  }

  const title = html`<${FileName} name=${message.attachment.name} />`;
  const subtitle = `${safeName(message.nick)} · ${formatTime(message.time)}`;
  const navigation = html`<${IconButton} icon="left" label="Previous image" onClick=${() => step(-1)} />
    <span class="small dim">${index + 1} of ${images.length}</span>
    <${IconButton} icon="right" label="Next image" onClick=${() => step(1)} />`;
  return html`<div onKeyDown=${handleKeyDown}>
    <${Dialog} title=${title} subtitle=${subtitle} class="large viewer" onClose=${onClose}>
      <${FullImage} key=${message.id} attachment=${message.attachment} isOwn=${message.is_own} />
      <div class="viewer-navigation row">${images.length > 1 && navigation}</div>
    <//>
  </div>`;
}

/**
 * An image, for which its thumbnail stands in until the node has fetched it.
 *
 * @param {{attachment: AttachmentInfo, isOwn?: boolean}} props
 */
function FullImage({ attachment, isOwn }) {
  const status = useFileStatus(attachment);
  const [outcome, setOutcome] = useState(/** @type {"loaded" | "failed" | null} */ (null));
  const [isZoomed, setZoomed] = useState(false);
  const isViewable = attachment.size <= MAX_VIEWED_BYTES && outcome !== "failed";

  useEffect(() => {
    if (isViewable) fetchFile(attachment);
    // If the focus was in the previous image, it would otherwise leave the dialog.
    if (document.activeElement === document.body)
      /** @type {HTMLElement | null} */ (document.querySelector(".viewer-image"))?.focus();
  }, []);

  const name = safeName(attachment.name);
  const thumbnail = html`<${CheckedImage} src=${attachment.thumbnail_url} alt="Preview of ${name}" maxPixels=${MAX_THUMBNAIL_PIXELS} onError=${() => {}} />`;
  const full = html`<${CheckedImage} src=${attachment.url} alt=${name} maxPixels=${MAX_IMAGE_PIXELS} onLoad=${() => setOutcome("loaded")} onError=${() => setOutcome("failed")} />`;
  return html`<button type="button" class="viewer-image ${isZoomed ? "zoomed" : ""}" aria-label="Actual size" aria-pressed=${isZoomed} onClick=${() => setZoomed(!isZoomed)}>
      ${outcome !== "loaded" && thumbnail}${isViewable && status.state === "stored" && full}
    </button>
    <${DownloadCard} attachment=${attachment} status=${status} isOwn=${isOwn} note=${isViewable ? "" : "Only a preview can be shown"} />`;
}
