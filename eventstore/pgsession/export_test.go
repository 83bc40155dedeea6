package pgsession

import "time"

func (c *Config) SetTimeouts(probeEvery, blindFor time.Duration) {
	c.probeTiming = probeTiming{probeEvery, blindFor}
}
