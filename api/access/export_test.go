package access

// ParseAuthorization exports parseAuthorization.
func ParseAuthorization(values ...string) (user, secret string, err error) {
	c, err := parseAuthorization(values)
	return c.user, c.secret, err
}

// NewLimiter exports newLimiter.
var NewLimiter = newLimiter

// Take reports whether the limiter allows an action for the key.
func (l *limiter) Take(key string) bool { return l.take(key) == 0 }
