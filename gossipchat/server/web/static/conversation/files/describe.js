/** Text and geometry for files. Names and dimensions come from other people. */

import { formatCount, safeName } from "../../ui/format.js";

/** @import { FileStatusInfo } from "../../api/schema.js" */

const UNITS = ["bytes", "kB", "MB", "GB", "TB"];

/** The limits of an inline image, in pixels. The smallest is still easy to tap. */
const PREVIEW = { maxWidth: 360, maxHeight: 260, minSide: 48 };

/**
 * Format a size as "512 bytes", "1.5 MB" or "240 MB".
 *
 * @param {number} bytes
 */
export function formatSize(bytes) {
  if (bytes < 1000) return formatCount(bytes, "byte");
  let unit = 1;
  while (bytes / 1000 ** unit >= 999.5 && unit < UNITS.length - 1) unit += 1;
  const amount = bytes / 1000 ** unit;
  return `${Number(amount.toFixed(amount < 100 ? 1 : 0))} ${UNITS[unit]}`;
}

/**
 * Split a name so that its stem can be truncated without hiding its extension.
 *
 * @param {string} name
 */
export function splitName(name) {
  const extension = name.match(/\.[^.]{1,16}$/u)?.[0] ?? "";
  const stem = name.slice(0, name.length - extension.length);
  return { stem: safeName(stem), extension: safeName(extension) };
}

/**
 * Return the space to reserve for an image before it has loaded.
 *
 * @param {{width?: number, height?: number}} image
 */
export function previewSize({ width = 1, height = 1 }) {
  const scale = Math.min(1, PREVIEW.maxWidth / width, PREVIEW.maxHeight / height);
  return {
    width: Math.max(PREVIEW.minSide, Math.round(width * scale)),
    height: Math.max(PREVIEW.minSide, Math.round(height * scale)),
  };
}

/**
 * Say whether a file would outlive the node that uploaded it. Only that node knows.
 *
 * @param {FileStatusInfo} status
 */
export function describeCopies({ copies, is_safe, is_replicated, reason }) {
  if (copies === null) return null;
  const devices = formatCount(copies, "other device");
  if (is_safe) return `Safe on ${devices}`;
  if (copies > 0) return `On ${devices}`;
  if (!is_replicated) return "Only on this device: too large to copy automatically";
  return reason ? `Only on this device: ${reason}` : "Only on this device";
}

/**
 * Return whether the node removes the metadata from a file, unless it is sent as the original.
 *
 * @param {{type: string}} file
 */
export const isImage = ({ type }) => /^image\/(jpeg|png|gif|webp)$/.test(type);

/**
 * Guess whether a file is a photo or video whose metadata the node cannot remove.
 *
 * @param {{type: string, name: string}} file
 */
export const keepsLocation = ({ type, name }) =>
  type.startsWith("video/") || /\.(hei[cf]|avif|tiff?|dng|mov|mp4)$/i.test(name);
