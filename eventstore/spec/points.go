package spec

import (
	"cmp"
	"fmt"
	"time"
)

// PointSettings declares a replication point in a configuration. Missing fields have their defaults.
type PointSettings struct {
	Stream      string      `json:"stream"`
	Point       string      `json:"point"`
	From        string      `json:"from,omitempty" enum:"earliest,latest" doc:"where a new point begins; default earliest. An existing point does not move"`
	Partitions  int         `json:"partitions,omitempty" doc:"2 to 64 partitions make a consumer group. An existing point can change to a multiple of its number, and ignores a divisor; default: the partitions that the point has, or 1 for a new point"`
	Match       *Match      `json:"match,omitempty" doc:"filter for all readers, with a pattern or headers as in a link; default: all messages"`
	MaxAttempts int         `json:"maxAttempts,omitempty" doc:"reported failures after which the point gives up on a message, 1 to 1000; default 5"`
	ParkIn      string      `json:"parkIn,omitempty" doc:"queue that gets a copy of such a message, while the point moves on; default: the point stops"`
	Retry       *RetryPatch `json:"retry,omitempty" doc:"backoff between attempts; the default maxDelay of a point is 30s"`

	HoldKeys *bool `json:"holdKeys,omitempty" doc:"while parkIn has a message of a routing key, the point parks that key's later messages too, so that they stay in order; default: as the point has it, or with a new parkIn, whether that is a FIFO queue"`

	SingleActive *bool `json:"singleActive,omitempty" doc:"one reader is active, and the others wait and take over when it leaves. With several partitions, that holds for each of them anyway; false: a new reader ends the one before it; default: as the point has it, or false for a new point"`

	ExpectedWait Duration `json:"expectedWait,omitempty" doc:"how long messages may wait for this point before an alert fires; default: the stream's expectedWait"`
}

// defaultPointAttempts and defaultPointRetry are the defaults of leat_core.failure_policy.
const defaultPointAttempts = 5

var defaultPointRetry = Retry{Strategy: "exponential", BaseDelay: Duration(time.Second), MaxDelay: Duration(30 * time.Second), Jitter: 0.2}

// Name returns the point's name as shown in a plan of configuration changes.
func (s PointSettings) Name() string { return fmt.Sprintf("%s %q", s.Stream, s.Point) }

// Complete fills in the defaults of the filter and of the failure policy. The default maxDelay is at least the base delay.
func (s PointSettings) Complete() PointSettings {
	match := *cmp.Or(s.Match, &Match{})
	retry := *cmp.Or(s.Retry, &RetryPatch{})
	usual := defaultPointRetry
	usual.MaxDelay = max(usual.MaxDelay, *cmp.Or(retry.BaseDelay, &usual.BaseDelay))
	switch {
	case match.Headers != nil && string(match.Headers) != "null":
		match.Type = cmp.Or(match.Type, "headers")
		match.Mode = cmp.Or(match.Mode, "all")
	case match.Pattern != nil:
		match.Type = cmp.Or(match.Type, "topic")
		match.Headers = nil
	default:
		match.Type = cmp.Or(match.Type, "all")
		match.Headers = nil
	}
	s.Match = &match
	s.MaxAttempts = cmp.Or(s.MaxAttempts, defaultPointAttempts)
	s.Retry = &RetryPatch{
		Strategy: cmp.Or(retry.Strategy, &usual.Strategy), Jitter: cmp.Or(retry.Jitter, &usual.Jitter),
		BaseDelay: cmp.Or(retry.BaseDelay, &usual.BaseDelay), MaxDelay: cmp.Or(retry.MaxDelay, &usual.MaxDelay),
	}
	return s
}

// WithPolicy returns a copy of s with the given failure policy, omitting values that equal the defaults.
func (s PointSettings) WithPolicy(maxAttempts int, parkIn string, retry Retry) PointSettings {
	s.ParkIn = parkIn
	if maxAttempts != defaultPointAttempts {
		s.MaxAttempts = maxAttempts
	}
	if retry != defaultPointRetry {
		s.Retry = &RetryPatch{Strategy: &retry.Strategy, BaseDelay: &retry.BaseDelay, MaxDelay: &retry.MaxDelay, Jitter: &retry.Jitter}
	}
	return s
}

// Settings returns the point's settings, with defaults filled in, for comparison when planning a configuration change.
func (s PointSettings) Settings() Settings {
	s = s.Complete()
	s.Partitions = cmp.Or(s.Partitions, 1)
	if s.SingleActive != nil && !*s.SingleActive {
		s.SingleActive = nil
	}
	if s.HoldKeys != nil && !*s.HoldKeys {
		s.HoldKeys = nil
	}
	all := SettingsOf(s)
	for _, name := range []string{"stream", "point", "from"} {
		delete(all, name)
	}
	return all
}
