/** Keyboard selection in a list of suggestions, while the focus stays in a text field. */

import { useId, useLayoutEffect, useState } from "../vendor/preact.js";

/**
 * Implement the ARIA combobox pattern. Spread the returned props onto the field, the list
 * and its options, and pass the field's key presses to `handleKeyDown`.
 *
 * @param {object} options
 * @param {number} options.count The number of options.
 * @param {string} options.resetKey The selection returns to the top when this changes.
 * @param {(index: number) => void} options.onChoose
 * @param {number} [options.columns] The number of options per row.
 * @param {number} [options.initialIndex] The option that is selected at first.
 */
export function useListbox({ count, resetKey, onChoose, columns = 1, initialIndex = 0 }) {
  const id = useId();
  const [moved, setMoved] = useState({ resetKey, index: initialIndex });
  const selected = moved.resetKey === resetKey ? Math.min(moved.index, Math.max(0, count - 1)) : 0;
  const selectedId = count > 0 ? `${id}-${selected}` : undefined;

  useLayoutEffect(() => {
    if (selectedId) document.getElementById(selectedId)?.scrollIntoView({ block: "nearest" });
  }, [selectedId, resetKey]);

  /** @param {KeyboardEvent} event */
  function handleKeyDown(event) {
    if (count === 0 || event.altKey || event.shiftKey) return;
    /** @type {Record<string, number>} */
    const steps = { ArrowDown: columns, ArrowUp: -columns };
    if (columns > 1) Object.assign(steps, { ArrowRight: 1, ArrowLeft: -1 });

    if (event.key === "Enter") {
      event.preventDefault();
      onChoose(selected);
    } else if (event.key in steps) {
      event.preventDefault();
      const index = (((selected + steps[event.key]) % count) + count) % count;
      setMoved({ resetKey, index });
    }
  }

  const fieldProps = {
    "aria-autocomplete": "list",
    "aria-controls": count > 0 ? id : undefined,
    "aria-activedescendant": selectedId,
  };
  return {
    selected,
    handleKeyDown,
    /** The props for a `textarea`, which cannot have the role of a combobox. */
    fieldProps,
    comboboxProps: { ...fieldProps, role: "combobox", "aria-expanded": count > 0 },
    listProps: count > 0 ? { id, role: "listbox" } : { "aria-hidden": true },
    /** @param {number} index */
    optionProps: (index) => ({
      id: `${id}-${index}`,
      role: "option",
      "aria-selected": index === selected,
      // The field must keep the focus.
      onMouseDown: (/** @type {MouseEvent} */ event) => event.preventDefault(),
      onClick: () => onChoose(index),
    }),
  };
}
