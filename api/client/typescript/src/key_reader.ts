// Reads the histories of the keys that are being rebuilt.

import { stringify } from './json.js'
import { unopened } from './payload.js'
import type { StreamMessage } from './subscription.js'
import type { Transport } from './transport.js'
import type { Schemas } from './types.js'

export type KeysPage = Schemas['PointKeysPage']

/** A message that is not opened yet, and what it counts against the buffer. */
export interface Buffered<T> {
  message: StreamMessage<T>
  size: number
}

const maxKeysPerReading = 10_000
const maxBufferedBytes = 64 << 20
const bytesPerMessage = 500 // in addition to its payload and headers

/**
 * Reads for one key after the other. In a stream without versions, one reading collects the histories of many keys. If they
 * outgrow the buffer, the last keys are left to the next reading.
 */
export class KeyReader<T> {
  /** Of the current key and those after it, up to the cursor. */
  private histories = new Map<string, Buffered<T>[]>()
  private current = 0
  private isVersioned = false
  private size = 0
  private cursor = ''
  /** Whether the cursor may be far from the end of the stream. */
  private isBehind = true

  constructor(
    private readonly client: Transport,
    private readonly path: { name: string; point: string },
    private readonly keys: string[],
    private readonly signal?: AbortSignal,
  ) {}

  async open(): Promise<void> {
    const { policy } = await this.client.call('get', '/v1/channels/{name}', { path: this.path }, { signal: this.signal })
    this.isVersioned = !!policy?.versioned
  }

  private get key(): string {
    return this.keys[this.current] as string
  }

  /** That of the current key. */
  get history(): Buffered<T>[] {
    return this.histories.get(this.key) ?? []
  }

  nextKey(): void {
    this.forget(this.key)
    this.current++
  }

  private forget(key: string): void {
    for (const { size } of this.histories.get(key) ?? []) {
      this.size -= size
    }
    this.histories.delete(key)
  }

  /** Reads to the end of the stream, or until the current key fills the buffer or is refused. Resolves to the last page. */
  async catchUp(): Promise<KeysPage> {
    if (this.histories.size === 0) {
      const keys = this.keys.slice(this.current, this.current + (this.isVersioned ? 1 : maxKeysPerReading))
      this.histories = new Map(keys.map((key) => [key, []]))
      this.size = 0
      this.cursor = ''
      this.isBehind = true
    }
    for (;;) {
      const page = await this.read({})
      if (!page.more || page.refusal || this.size > maxBufferedBytes) {
        return page
      }
    }
  }

  /** Reads what has come since catchUp, and removes from the current key's history what was erased meanwhile. */
  async readLast(offsets: Schemas['StoredOffset'][]): Promise<KeysPage> {
    const page = await this.read({ offsets, buffered: this.history.map(({ message }) => message.offset) })
    const erased = new Set(page.erased)
    const kept = this.history.filter(({ message }) => !erased.has(message.offset))
    this.histories.set(this.key, kept)
    return page
  }

  /** Adds the next page to the histories. */
  private async read(fields: Schemas['PointKeysRequest']): Promise<KeysPage> {
    // At the end of the stream, the few new messages are cheaper than the list of keys.
    const selection = this.isBehind ? { others: [...this.histories.keys()].slice(1) } : { allKeys: this.histories.size > 1 }
    const page = await this.request({ ...fields, ...selection, cursor: this.cursor })
    if (page.mismatch) {
      return page
    }
    this.cursor = page.cursor
    this.isBehind = !!page.more
    for (const buffered of this.messagesOf(page)) {
      this.histories.get(buffered.message.key)?.push(buffered)
      this.size += buffered.size
    }
    while (this.size > maxBufferedBytes && this.histories.size > 1) {
      this.forget(this.keys[this.current + this.histories.size - 1] as string)
    }
    return page
  }

  /** Makes a request for the current key. */
  request(fields: Schemas['PointKeysRequest']): Promise<KeysPage> {
    const sending = { body: stringify({ ...fields, key: this.key }), messages: true, signal: this.signal }
    return this.client.send('post', '/v1/streams/{name}/points/{point}/keys', { path: this.path }, sending)
  }

  /** Returns the messages of a page that belong to the keys of this reading. */
  messagesOf({ messages, epoch }: KeysPage): Buffered<T>[] {
    const wanted = messages.filter(({ routingKey }) => this.histories.has(routingKey))
    // Without the clone, the text of a payload would keep the whole response.
    return structuredClone(wanted).map((wire) => ({
      message: Object.assign(unopened<T, Schemas['StreamMessage']>(wire), { epoch, stream: this.path.name }),
      size: bytesPerMessage + String(wire.payloadBase64 ?? wire.payload).length + stringify(wire.headers ?? {}).length,
    }))
  }
}
