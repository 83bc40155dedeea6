package commands

import "time"

// minOutage is how long the sweeper has to go without a successful sweep for that to count as an outage. A lease that
// [Consumer.Hold] maintains outlasts a shorter interruption.
const minOutage = 3 * time.Second

// outageGrace implements [Config.OutageGrace]. Each sweeper observes an outage by itself, because the database records none.
type outageGrace struct {
	length time.Duration // 0: no grace period

	sweptAt      time.Time // the end of the last successful sweep
	databaseTime time.Time // sweptAt by the database's clock
	tryingSince  time.Time // the start of the first attempt after that sweep
	endsAt       time.Time // the end of the latest grace period
	outageBegan  time.Time // the start of that period's outage, by the database's clock
}

// beginSweep returns the latest expiry, by the database's clock, of the leases that a sweep may end. Zero means no limit.
// There is a limit even without a known outage, because this very sweep may wait for the database through one.
func (g *outageGrace) beginSweep(now time.Time) time.Time {
	if g.length == 0 || g.sweptAt.IsZero() {
		return time.Time{}
	}
	if g.tryingSince.IsZero() {
		g.tryingSince = now
	}
	if g.isActive(g.tryingSince) {
		return g.outageBegan
	}
	return g.byDatabaseClock(g.tryingSince.Add(minOutage))
}

// recordSuccess records a successful sweep, and starts a grace period if it ends an outage. A period is never prolonged, so
// leases also end while every sweep is slow.
func (g *outageGrace) recordSuccess(now, databaseTime time.Time) {
	endsOutage := !g.tryingSince.IsZero() && now.Sub(g.tryingSince) >= minOutage
	if endsOutage && !g.isActive(now) {
		g.outageBegan = g.byDatabaseClock(g.tryingSince)
		g.endsAt = now.Add(g.length)
	}
	g.sweptAt = now
	g.databaseTime = databaseTime
	g.tryingSince = time.Time{}
}

func (g *outageGrace) isActive(at time.Time) bool { return at.Before(g.endsAt) }

func (g *outageGrace) byDatabaseClock(at time.Time) time.Time {
	return g.databaseTime.Add(at.Sub(g.sweptAt))
}
