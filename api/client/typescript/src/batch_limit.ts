// The number of messages that a projector's transaction may take.

const successesPerDoubling = 10

/**
 * Shrinks whenever connections break repeatedly during the handler's work, and grows back afterwards. PostgreSQL ends the session
 * of a transaction that outlasts a time limit, and drivers often report only a broken connection.
 */
export class BatchLimit {
  size: number
  /** Transactions that have lost their connection since the last success. */
  private losses = 0
  /** Transactions that have succeeded since the last loss or doubling. */
  private successes = 0

  constructor(readonly most: number) {
    this.size = most
  }

  /**
   * Records a lost connection, after the handler has had so many messages. Returns false if that is more likely an outage: the
   * first loss, at the full size or with one message.
   */
  shrink(handled: number): boolean {
    this.successes = 0
    this.losses++
    if (this.losses === 1 && (this.size === this.most || handled === 1)) {
      return false
    }
    this.size = Math.max(Math.floor(handled / 2), 1)
    return true
  }

  /** Records a committed transaction. */
  grow(): void {
    this.losses = 0
    this.successes++
    if (this.successes === successesPerDoubling) {
      this.successes = 0
      this.size = Math.min(2 * this.size, this.most)
    }
  }
}
