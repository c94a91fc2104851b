// Keys and values, which may be any bytes, as text and in addresses.

/** @import { Bytes } from "./types.js" */

/**
 * Bytes that are not UTF-8 are escaped as redis-cli does it.
 * @param {Bytes} bytes
 */
export function asText(bytes) {
  return typeof bytes === "string" ? bytes : atob(bytes.b64).replace(/[^ -[\]-~]/g, (byte) => `\\x${hex(byte)}`);
}

/** @param {Bytes} bytes */
export function percentEncoded(bytes) {
  return typeof bytes === "string" ? encodeURIComponent(bytes.toWellFormed()) : atob(bytes.b64).replace(/[^]/g, (byte) => `%${hex(byte)}`);
}

/** @param {string} byte */
function hex(byte) {
  return byte.charCodeAt(0).toString(16).padStart(2, "0");
}
