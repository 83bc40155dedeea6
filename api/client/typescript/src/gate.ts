/** Leaves the rest of a batch unhandled, without being a failure of the subscription. */
export const endedWhilePaused = Symbol('The subscription ended while its point was paused.')

/**
 * Tells a subscription's handler whether to go on with its batch. It is for handlers that call the application several times: for
 * each message, or for each attempt.
 */
export interface Gate {
  /** Aborts once the messages are no longer this reader's, as after a reset. Nothing commits them then. */
  readonly withdrawn: AbortSignal
  isPaused(): boolean
  /**
   * Waits while the point is paused. Resolves to false if the batch was withdrawn, and may reject with endedWhilePaused. The
   * batch's messages before this one must be finished, because a pause commits them.
   */
  awaitTurn(message: { offset: number }): Promise<boolean>
}
