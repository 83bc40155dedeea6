import { render } from 'preact'
import { App } from './app'
import { watchLoads } from './busy'
import { keepFocus } from './focus'

const root = document.getElementById('app')
if (root) {
  watchLoads()
  keepFocus(root)
  render(<App />, root)
}
