package spec

import "fmt"

// Warning describes a combination of settings that is valid but probably unintended, or returns "".
func (p *PolicyPatch) Warning() string {
	r := p.Retention
	if isSet(p.Versioned) && (isSet(r.Age) || isSet(r.Bytes) || isSet(r.Messages)) {
		return "The stream is versioned, and its retention removes the oldest messages of keys. Their state can then no longer be rebuilt from the stream."
	}
	return p.Retry.Warning()
}

// Warning describes retry backoff settings that are valid but probably unintended, or returns "".
func (r *RetryPatch) Warning() string {
	if base, most := r.BaseDelay, r.MaxDelay; base != nil && most != nil && *base > *most {
		return fmt.Sprintf("The maximum delay is shorter than the base delay, so a retry waits at most %v. Raise the maximum delay to wait %v.", *most, *base)
	}
	return ""
}

func isSet[T comparable](value *T) bool {
	var zero T
	return value != nil && *value != zero
}
