/** A floating box that is attached to a button. */

import { html, useLayoutEffect, useRef, useState } from "../vendor/preact.js";
import { isComposing } from "./text-field.js";

/** Pixels between a popover and its anchor, and between it and the window's edge. */
const MARGIN = 6;

/**
 * Track whether a button's popover is open. Spread `trigger` onto the button, and render
 * the popover while `anchor` is set.
 */
export function usePopover() {
  const [anchor, setAnchor] = useState(/** @type {HTMLElement | null} */ (null));
  const trigger = {
    "aria-expanded": anchor !== null,
    onClick: (/** @type {{currentTarget: HTMLElement}} */ event) =>
      setAnchor(anchor ? null : event.currentTarget),
  };
  return { anchor, trigger, close: () => setAnchor(null) };
}

/**
 * A popover that takes the focus, and returns it to its anchor afterward. It closes on
 * Escape, on a click elsewhere and when the focus leaves it.
 *
 * @param {{anchor: HTMLElement, onClose: () => void, class?: string, children?: unknown}} props
 */
export function Popover({ anchor, onClose, class: className = "", children, ...attributes }) {
  const ref = useRef(/** @type {HTMLElement | null} */ (null));

  useLayoutEffect(() => {
    const popover = /** @type {HTMLElement} */ (ref.current);
    popover.showPopover();
    position(popover, anchor.getBoundingClientRect());
    /** @type {HTMLElement | null} */ (popover.querySelector("input, button"))?.focus();

    /** @param {Event} event */
    function closeIfOutside({ target }) {
      if (target instanceof Node && !popover.contains(target) && !anchor.contains(target))
        onClose();
    }

    document.addEventListener("pointerdown", closeIfOutside);
    document.addEventListener("focusin", closeIfOutside);
    return () => {
      document.removeEventListener("pointerdown", closeIfOutside);
      document.removeEventListener("focusin", closeIfOutside);
      if (popover.contains(document.activeElement)) anchor.focus();
    };
  }, [anchor]);

  /** @param {KeyboardEvent} event */
  function handleKeyDown(event) {
    // A popover can be nested in a dialog or a message, which have shortcuts of their own.
    event.stopPropagation();
    if (event.key !== "Escape" || isComposing(event)) return;
    event.preventDefault();
    onClose();
  }

  return html`<div ref=${ref} popover="manual" class="popover ${className}" onKeyDown=${handleKeyDown} ...${attributes}>
    ${children}
  </div>`;
}

/**
 * Place a popover below its anchor, or above it if there is no room, inside the window.
 *
 * @param {HTMLElement} popover
 * @param {DOMRect} anchor
 */
function position(popover, anchor) {
  const { width, height } = popover.getBoundingClientRect();
  const fitsBelow = anchor.bottom + height + 2 * MARGIN <= innerHeight;
  const top = fitsBelow ? anchor.bottom + MARGIN : anchor.top - MARGIN - height;
  const left = anchor.left < innerWidth / 2 ? anchor.left : anchor.right - width;
  popover.style.top = `${Math.max(MARGIN, top)}px`;
  popover.style.left = `${Math.max(MARGIN, Math.min(left, innerWidth - width - MARGIN))}px`;
}
