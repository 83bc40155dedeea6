package pgsession

import "time"

func (c *Config) SetProbeEvery(d time.Duration) { c.probeEvery = d }
