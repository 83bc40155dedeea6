interface Place {
  epoch: number
  generation?: number
  lease?: string
  offset: number
}

/**
 * Remembers which messages of a single-active point the handler has finished. After a lost connection, the broker sends everything
 * since the stored commit again, and these messages need no handler.
 */
export class Finished {
  /** The first message under the latest lease. */
  private start?: Place
  /** The offset after the last received message. */
  private end = 0
  /** The exceptions before the end: at most a window. */
  private unfinished = new Set<number>()

  receive(message: Place): void {
    const { epoch, generation, lease, offset } = message
    // A point that goes back within a generation has lost commits, as in a restore.
    if (!this.covers(message) || offset < (this.start?.offset ?? 0)) {
      this.start = undefined
      this.end = 0
      this.unfinished.clear()
    }
    if (lease !== this.start?.lease) {
      this.start = { epoch, generation, lease, offset }
      this.unfinished = new Set([...this.unfinished].filter((other) => other >= offset))
    }
    if (offset >= this.end) {
      this.unfinished.add(offset)
      this.end = offset + 1
    }
  }

  add(message: Place): void {
    if (this.covers(message)) {
      this.unfinished.delete(message.offset)
    }
  }

  has(message: Place): boolean {
    return this.covers(message) && message.offset < this.end && !this.unfinished.has(message.offset)
  }

  private covers({ epoch, generation }: Place): boolean {
    return epoch === this.start?.epoch && generation === this.start.generation
  }
}
