/** Booleans are sent as 1 and 0, an array as a repeated parameter, and undefined not at all. */
export type Params = Record<string, string | number | boolean | undefined | null | readonly (string | number)[]>;

export const prefix = "/api2/json";

/** A read that takes longer means that the node is down or unreachable. */
const readTimeoutMs = 30_000;

export class ApiError extends Error {
  /** The HTTP status; 0 if this node did not respond, and 595 if the node in the request path did not. */
  readonly status: number;
  /** The Sauh-Error header: invalid, not-found, exists, no-quorum, conflict, busy, forbidden, unavailable, or "". */
  readonly kind: string;
  /** Errors by parameter name. */
  readonly fields: Record<string, string>;

  constructor(message: string, status: number, kind = "", fields: Record<string, string> = {}) {
    super(message);
    this.status = status;
    this.kind = kind;
    this.fields = fields;
  }
}

/** Creates a client-side validation error, by parameter or field name. A form shows it like a server error. */
export function invalid(fields: Record<string, string>): ApiError {
  return new ApiError("invalid input", 400, "invalid", fields);
}

/**
 * Builds the parameters of a write, and moves keys with empty values into the delete parameter. If `before` is given,
 * only keys that exist in it are deleted.
 */
export function setOrDelete(values: Params, before?: object): Params {
  const entries = Object.entries(values);
  const deleted = entries.filter(([key, value]) => value === "" && (!before || key in before)).map(([key]) => key);
  return { ...Object.fromEntries(entries.filter(([, value]) => value !== "")), delete: deleted.join(",") || undefined };
}

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/** Builds an API path or a link, and encodes each inserted value: path`/nodes/${node}/status`. */
export function path(parts: TemplateStringsArray, ...values: (string | number)[]): string {
  return String.raw({ raw: parts }, ...values.map(encodeURIComponent));
}

export function encode(params: Params = {}): URLSearchParams {
  const out = new URLSearchParams();
  for (const [name, value] of Object.entries(params)) {
    if (value === undefined || value === null) continue;
    for (const one of Array.isArray(value) ? value : [value])
      out.append(name, typeof one === "boolean" ? String(Number(one)) : String(one));
  }
  return out;
}

/** The URL of an API path, for links, images and WebSockets. */
export function url(apiPath: string, params?: Params): string {
  const query = encode(params).toString();
  return prefix + apiPath + (query && `?${query}`);
}

let csrfToken = "";

export function setCsrfToken(token: string): void {
  csrfToken = token;
}

/** The headers that every request except GET needs. */
export function writeHeaders(): Record<string, string> {
  return { CSRFPreventionToken: csrfToken };
}

interface Envelope {
  data?: unknown;
  message?: string;
  errors?: Record<string, string>;
}

/** Returns the data of a response, or throws its error. */
export function parseResponse<T>(status: number, statusText: string, kind: string | null, text: string): T {
  let body: Envelope | undefined;
  try {
    body = JSON.parse(text) as Envelope;
  } catch {
    // Errors such as 401 have only a status line.
  }
  if (status < 400 && body) return body.data as T;
  const fields = Object.entries(body?.errors ?? {}).map(([name, message]) => [name, message.trim()] as const);
  const message = body?.message?.trim() || statusText || `HTTP ${status}`;
  throw new ApiError(message, status, kind ?? "", Object.fromEntries(fields));
}

async function request<T>(method: string, apiPath: string, params?: Params, signal?: AbortSignal): Promise<T> {
  const inBody = method === "POST" || method === "PUT";
  let response: Response;
  let text: string;
  try {
    response = await fetch(url(apiPath, inBody ? undefined : params), {
      method,
      headers: method === "GET" ? undefined : writeHeaders(),
      body: inBody ? encode(params) : undefined,
      cache: "no-store",
      signal,
    });
    text = await response.text();
  } catch {
    throw new ApiError("no response", 0);
  }
  return parseResponse(response.status, response.statusText, response.headers.get("Sauh-Error"), text);
}

/** The path on the guest's new node, if the error says that the guest has migrated. */
function followGuest(apiPath: string, error: unknown): string | undefined {
  if (!(error instanceof ApiError) || error.kind !== "not-found") return undefined;
  const node = error.message.match(/guest \d+ is on node ([\w.-]+)$/)?.[1];
  const moved = node && apiPath.replace(/^(\/sauh)?\/nodes\/[^/]+\//, `$1/nodes/${node}/`);
  return moved && moved !== apiPath ? moved : undefined;
}

/** A read follows a guest that has migrated since the list of guests was loaded. */
export async function get<T>(apiPath: string, params?: Params, timeoutMs = readTimeoutMs): Promise<T> {
  const signal = AbortSignal.timeout(timeoutMs);
  try {
    return await request<T>("GET", apiPath, params, signal);
  } catch (error) {
    const moved = followGuest(apiPath, error);
    if (!moved) throw error;
    return request<T>("GET", moved, params, signal);
  }
}

let afterWrite = () => {};

/** Sets the listener that is called after each write, whether or not it succeeded. */
export function onWrite(listener: () => void): void {
  afterWrite = listener;
}

function write(method: string) {
  return <T = string>(apiPath: string, params?: Params): Promise<T> =>
    request<T>(method, apiPath, params).finally(() => afterWrite());
}

/** Requests reject with ApiError. The default result of a write is a task ID. */
export const api = { get, post: write("POST"), put: write("PUT"), delete: write("DELETE") };
