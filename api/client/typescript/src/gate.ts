/** Leaves the rest of a batch unhandled, without being a failure of the subscription. */
export const endedInBatch = Symbol('The subscription ended in the middle of a batch.')

/**
 * Tells a subscription's handler whether to go on with its batch. It is for handlers that call the application several times: for
 * each message, or for each attempt.
 */
export interface Gate {
  /** Aborts once the messages are no longer this reader's, as after a reset. Nothing commits them then. */
  readonly withdrawn: AbortSignal
  isPaused(): boolean
  /**
   * Waits while the point is paused. Resolves to false if the batch was withdrawn, and rejects with endedInBatch once the
   * subscription ends. The batch's messages before this one must be finished, because a pause or the end commits them.
   */
  awaitTurn(message: { offset: number }): Promise<boolean>
  /** Notes that this message and the batch's later ones stay unhandled, because they are no longer this reader's. */
  giveUp(message: { offset: number }): void
  /** Returns a message of the batch as it is now: it may have been erased since the handler got it. */
  current<M extends { messageId: number }>(message: M): M
}
