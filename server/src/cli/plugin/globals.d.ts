type Bytes = ArrayBuffer | ArrayBufferView;
type HashName = "SHA-1" | "SHA-256" | "SHA-384" | "SHA-512";
type Hash = HashName | { name: HashName };
type Hmac = "HMAC" | { name: "HMAC"; hash?: Hash };
type Pairs = Record<string, string> | Iterable<readonly string[]>;
type NoIntl = { "Intl is not available in plug-ins": never };

/** Named strings, as in `Headers` and `URLSearchParams`. */
declare class Fields {
  append(name: string, value: string): void;
  set(name: string, value: string): void;
  get(name: string): string | null;
  has(name: string): boolean;
  delete(name: string): void;
  forEach(visit: (value: string, name: string, parent: this) => void): void;
  keys(): IterableIterator<string>; values(): IterableIterator<string>;
  entries(): IterableIterator<[string, string]>; [Symbol.iterator](): IterableIterator<[string, string]>;
}

declare class Body {
  readonly url: string; readonly headers: Headers;
  readonly body: ReadableStream<Uint8Array> | null; readonly bodyUsed: boolean;
  text(): Promise<string>; json(): Promise<any>; bytes(): Promise<Uint8Array>; arrayBuffer(): Promise<ArrayBuffer>;
  clone(): this;
}

// The web standards that plug-ins have. Test files lack the timers, and `fetch` with its classes.
declare global {
  var self: typeof globalThis;
  var console: Record<"debug" | "log" | "info" | "warn" | "error", (...values: unknown[]) => void>;
  var performance: { now(): number; readonly timeOrigin: number };
  function atob(base64: string): string;
  function btoa(binary: string): string;
  function queueMicrotask(run: () => void): void;
  function structuredClone<Value>(value: Value): Value;
  /** A timer belongs to the handler that starts it, and ends at that handler's time limit. */
  function setTimeout<Values extends unknown[]>(run: (...values: Values) => void, milliseconds?: number, ...values: Values): number;
  function setTimeout(resolve: (value?: any) => void, milliseconds?: number): number;
  function setInterval<Values extends unknown[]>(run: (...values: Values) => void, milliseconds?: number, ...values: Values): number;
  function clearTimeout(timer: number | undefined): void;
  function clearInterval(timer: number | undefined): void;
  class DOMException extends Error { constructor(message?: string, name?: string); readonly code: number }

  class URL {
    constructor(url: string | URL, base?: string | URL);
    static canParse(url: string | URL, base?: string | URL): boolean;
    static parse(url: string | URL, base?: string | URL): URL | null;
    href: string; protocol: string; username: string; password: string; host: string; hostname: string; port: string; pathname: string; search: string; hash: string;
    readonly origin: string; readonly searchParams: URLSearchParams;
    toJSON(): string;
  }
  class URLSearchParams extends Fields { constructor(init?: string | Pairs); readonly size: number; getAll(name: string): string[]; sort(): void }

  /** Only with strings as values. */
  class FormData extends Fields { getAll(name: string): string[] }

  class TextEncoder { readonly encoding: string; encode(text?: string): Uint8Array; encodeInto(text: string, target: Uint8Array): { read: number; written: number } }
  class TextDecoder {
    constructor(encoding?: "utf-8" | "utf8" | "UTF-8", options?: { fatal?: boolean; ignoreBOM?: boolean });
    readonly encoding: string;
    decode(bytes?: Bytes, options?: { stream?: boolean }): string;
  }
  interface Uint8Array { toHex(): string; toBase64(options?: { alphabet?: "base64" | "base64url"; omitPadding?: boolean }): string }
  interface Uint8ArrayConstructor { fromHex(text: string): Uint8Array; fromBase64(text: string, options?: { alphabet?: "base64" | "base64url" }): Uint8Array }

  class Event { constructor(type: string); readonly type: string; readonly target: EventTarget | null }
  class EventTarget {
    addEventListener(type: string, listener: (event: Event) => void, options?: { once?: boolean; signal?: AbortSignal }): void;
    removeEventListener(type: string, listener: (event: Event) => void): void;
    dispatchEvent(event: Event): boolean;
  }
  class AbortController { readonly signal: AbortSignal; abort(reason?: unknown): void }
  class AbortSignal extends EventTarget {
    private constructor();
    static abort(reason?: unknown): AbortSignal; static timeout(milliseconds: number): AbortSignal; static any(signals: AbortSignal[]): AbortSignal;
    readonly aborted: boolean; readonly reason: any; onabort: ((event: Event) => void) | null;
    throwIfAborted(): void;
  }

  class CryptoKey { private constructor(); readonly type: "secret"; readonly algorithm: { name: "HMAC"; hash: { name: HashName } }; readonly usages: string[] }
  var crypto: {
    randomUUID(): string;
    getRandomValues<View extends ArrayBufferView>(view: View): View;
    readonly subtle: {
      digest(hash: Hash, data: Bytes): Promise<ArrayBuffer>;
      importKey(format: "raw", key: Bytes, algorithm: { name: "HMAC"; hash: Hash }, extractable: boolean, usages: ("sign" | "verify")[]): Promise<CryptoKey>;
      sign(algorithm: Hmac, key: CryptoKey, data: Bytes): Promise<ArrayBuffer>;
      verify(algorithm: Hmac, key: CryptoKey, signature: Bytes, data: Bytes): Promise<boolean>;
    };
  };

  interface ReadableStreamDefaultController<Chunk> { enqueue(chunk: Chunk): void; close(): void; error(reason?: unknown): void }
  class ReadableStream<Chunk = any> {
    constructor(source?: Partial<Record<"start" | "pull", (controller: ReadableStreamDefaultController<Chunk>) => unknown>> & { cancel?(reason: any): unknown });
    static from<Chunk>(chunks: Iterable<Chunk> | AsyncIterable<Chunk>): ReadableStream<Chunk>;
    readonly locked: boolean;
    getReader(): { read(): Promise<{ done: false; value: Chunk } | { done: true; value: undefined }>; cancel(reason?: unknown): Promise<void>; releaseLock(): void };
    cancel(reason?: unknown): Promise<void>;
    tee(): [ReadableStream<Chunk>, ReadableStream<Chunk>];
    pipeTo(destination: WritableStream<Chunk>, options?: StreamPipeOptions): Promise<void>;
    pipeThrough<Output>(transform: { writable: WritableStream<Chunk>; readable: ReadableStream<Output> }, options?: StreamPipeOptions): ReadableStream<Output>;
    [Symbol.asyncIterator](): AsyncIterableIterator<Chunk>;
  }
  interface StreamPipeOptions { preventClose?: boolean; preventAbort?: boolean; preventCancel?: boolean; signal?: AbortSignal }
  interface WritableStreamDefaultWriter<Chunk> {
    readonly ready: Promise<void>; readonly closed: Promise<void>; readonly desiredSize: number | null;
    write(chunk: Chunk): Promise<void>; close(): Promise<void>; abort(reason?: unknown): Promise<void>; releaseLock(): void;
  }
  class WritableStream<Chunk = any> {
    constructor(sink?: { start?(): unknown; write?(chunk: Chunk): unknown; close?(): unknown; abort?(reason: any): unknown });
    readonly locked: boolean;
    getWriter(): WritableStreamDefaultWriter<Chunk>;
    close(): Promise<void>;
    abort(reason?: unknown): Promise<void>;
  }
  interface TransformStreamDefaultController<Chunk> { enqueue(chunk: Chunk): void; terminate(): void; error(reason?: unknown): void }
  class TransformStream<Input = any, Output = any> {
    constructor(transformer?: {
      start?(controller: TransformStreamDefaultController<Output>): unknown;
      transform?(chunk: Input, controller: TransformStreamDefaultController<Output>): unknown;
      flush?(controller: TransformStreamDefaultController<Output>): unknown;
    });
    readonly writable: WritableStream<Input>; readonly readable: ReadableStream<Output>;
  }
  class TextDecoderStream {
    constructor(label?: "utf-8", options?: { fatal?: boolean; ignoreBOM?: boolean });
    readonly writable: WritableStream<Bytes>; readonly readable: ReadableStream<string>;
  }

  type HeadersInit = Pairs;
  type BodyInit = string | Bytes | URLSearchParams | FormData | ReadableStream<Uint8Array>;
  interface RequestInit { method?: string; headers?: HeadersInit; body?: BodyInit | null; signal?: AbortSignal | null; redirect?: "follow" | "manual" | "error" }
  interface ResponseInit { status?: number; statusText?: string; headers?: HeadersInit }
  class Headers extends Fields { constructor(init?: HeadersInit); getSetCookie(): string[] }
  class Request extends Body { constructor(input: string | URL | Request, init?: RequestInit); readonly method: string; readonly signal: AbortSignal; readonly redirect: string }
  class Response extends Body {
    constructor(body?: BodyInit | null, init?: ResponseInit);
    static json(value: unknown, init?: ResponseInit): Response;
    readonly status: number; readonly statusText: string; readonly ok: boolean; readonly redirected: boolean;
  }
  /** Reaches only the origins of the manifest. It follows 5 redirects, and may resend a request once if the connection closes. It has no timeout of its own: pass `signal: AbortSignal.timeout(milliseconds)`. */
  function fetch(input: string | URL | Request, init?: RequestInit): Promise<Response>;

  // TypeScript always declares Intl. These overloads make its results unusable.
  namespace Intl {
    interface CollatorConstructor { new (...values: any[]): NoIntl; (...values: any[]): NoIntl }
    interface DateTimeFormatConstructor { new (...values: any[]): NoIntl; (...values: any[]): NoIntl }
    interface NumberFormatConstructor { new (...values: any[]): NoIntl; (...values: any[]): NoIntl }
    interface PluralRulesConstructor { new (...values: any[]): NoIntl }
    interface DisplayNames { of(...values: any[]): NoIntl }
    interface ListFormat { format(...values: any[]): NoIntl }
    interface RelativeTimeFormat { format(...values: any[]): NoIntl }
    interface Segmenter { segment(...values: any[]): NoIntl }
  }
}
