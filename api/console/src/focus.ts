// A command often removes or disables the control that has the focus. The browser then moves the focus to the body,
// and somebody who uses a keyboard or a screen reader has to start again at the top of the page.

/** Keeps the focus on the nearest ancestor of a control that is gone or disabled, and returns it if the control comes back. */
export function keepFocus(root: HTMLElement): void {
  let trail: HTMLElement[] = [] // the control that had the focus last, and its ancestors
  let opener: HTMLElement[] = [] // the same for the page behind a dialog
  let standIn: HTMLElement | undefined

  root.addEventListener('focusin', (event) => {
    if (event.target !== standIn) {
      standIn = undefined
      const path = event.composedPath().filter((node): node is HTMLElement => node instanceof HTMLElement && root.contains(node))
      const inDialog = path.filter((node) => node.closest('dialog'))
      opener = inDialog.length > 0 ? opener : path
      trail = [...inDialog, ...opener]
    }
  })
  addEventListener('pointerdown', (event) => {
    if (!trail[0]?.contains(event.target as Node)) {
      trail = [] // whoever clicks beside a control leaves it on purpose
    }
  })

  new MutationObserver(() => {
    const active = document.activeElement
    if (active !== document.body && active !== standIn && !active?.matches(':disabled')) {
      return
    }
    const nearest = trail.find((node) => node.isConnected && !node.matches(':disabled, dialog:not([open]), dialog:not([open]) *'))
    if (nearest && nearest !== active) {
      standIn = nearest
      if (nearest.tabIndex < 0) {
        nearest.tabIndex = -1 // makes it focusable, without adding a tab stop
      }
      nearest.focus({ preventScroll: true })
    }
  }).observe(root, { subtree: true, childList: true, attributeFilter: ['disabled'] })
}
