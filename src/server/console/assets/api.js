// Requests to the node that served the page, with the token of this tab.

/** The address of the node, with the path of a proxy. */
const BASE = location.origin + location.pathname.replace(/\/ui(\/|\/index\.html)?$/, "");
/** One proxy may serve several clusters, which must not be sent each other's tokens. */
const TOKEN = `sterna-token ${BASE}`;
/** Longer than the node waits for others, or for a node to stop. */
const TIMEOUT_MS = { GET: 5000, POST: 30000, DELETE: 30000 };

export class RequestError extends Error {
  /**
   * @param {number} status 0 if the node has not answered
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

export function hasToken() {
  return sessionStorage.getItem(TOKEN) !== null;
}

/** @param {string | null} token */
export function setToken(token) {
  if (token === null) sessionStorage.removeItem(TOKEN);
  else sessionStorage.setItem(TOKEN, token);
}

/**
 * By default a GET, or with a body a POST.
 * @param {string} path
 * @param {object} [body]
 * @param {keyof typeof TIMEOUT_MS} [method]
 * @param {string} [tableRead] an operation of DynamoDB that changes nothing
 * @returns {Promise<unknown>}
 */
export async function request(path, body, method = body ? "POST" : "GET", tableRead) {
  const token = sessionStorage.getItem(TOKEN);
  const doubt = method === "GET" || tableRead ? "" : " The change may still have been made.";
  let response, text;
  try {
    response = await fetch(BASE + path, {
      method,
      body: body && stringify(body),
      headers: { ...(token !== null && { Authorization: `Bearer ${token}` }), ...(tableRead && { "X-Amz-Target": `DynamoDB_20120810.${tableRead}` }) },
      signal: AbortSignal.timeout(TIMEOUT_MS[method]),
    });
    text = await response.text();
  } catch {
    throw new RequestError(0, `The node does not answer.${doubt}`);
  }
  const answer = response.status === 204 ? {} : parse(text);
  if (response.ok && answer) return answer;
  throw new RequestError(response.status, answer?.error?.message ?? answer?.message ?? `Unexpected answer with status ${response.status}.${doubt}`);
}

/**
 * Counters have up to 128 bits, so large integers become `bigint`.
 * @param {string} text
 * @returns {{error?: {message: string}, message?: string} | null}
 */
function parse(text) {
  /** @type {(name: string, value: unknown, context?: {source?: string}) => unknown} */
  const exact = (_, value, context) =>
    typeof value === "number" && !Number.isSafeInteger(value) && context?.source?.match(/^-?\d+$/) ? BigInt(context.source) : value;
  try {
    return JSON.parse(text, exact);
  } catch {
    return null;
  }
}

/**
 * `JSON.stringify` that can write a `bigint`.
 * @param {unknown} value
 * @returns {string}
 */
export function stringify(value) {
  if (typeof value === "bigint") return String(value);
  if (Array.isArray(value)) return `[${value.map(stringify).join()}]`;
  if (typeof value !== "object" || value === null) return JSON.stringify(value ?? null);
  const fields = Object.entries(value).filter(([, field]) => field !== undefined);
  return `{${fields.map(([name, field]) => `${JSON.stringify(name)}:${stringify(field)}`).join()}}`;
}
