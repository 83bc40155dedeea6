package configure

import (
	"slices"
	"strings"

	"leat/eventstore/spec"
)

// The values of appliedConfig.AppliedBy.
const (
	byStartup = "startup" // a broker has started with the file
	byRequest = "request" // a person or a program has asked for it
)

func (how Request) appliedBy() string {
	if how.Once {
		return byStartup
	}
	return byRequest
}

// inferAppliedBy is for events of releases up to 1.14.0, which have only their actor. That of a starting broker is leat@HOST,
// and that of a user has the form user/client.
func inferAppliedBy(actor string) string {
	if strings.HasPrefix(actor, "leat@") && !strings.Contains(actor, "/") {
		return byStartup
	}
	return byRequest
}

// knownDigest returns the digest under which a file was applied before, or "". Earlier releases hashed a file without its empty
// sections, and without singleActive: false. The latter counts only for their own digests, because adding it is a change now.
func (a appliedConfig) knownDigest(file spec.Configuration, digest string) string {
	if slices.Contains(a.Files, digest) {
		return digest
	}
	if earlier := digestOf(file.WithoutEmptySections()); slices.Contains(a.Files, earlier) {
		return earlier
	}
	if earlier := digestOf(withoutSingleActiveOff(file)); slices.Contains(a.Files[:a.EarlierFiles], earlier) {
		return earlier
	}
	return ""
}

func withoutSingleActiveOff(c spec.Configuration) spec.Configuration {
	c.Points = slices.Clone(c.Points)
	for i, s := range c.Points {
		if s.SingleActive != nil && !*s.SingleActive {
			c.Points[i].SingleActive = nil
		}
	}
	return c
}

// Digest identifies the content of a file.
func Digest(file spec.Configuration) string { return digestOf(file) }

// IsLastApplied reports whether file is the configuration that was applied last. If an erasure has replaced that one's
// digest, any file counts as it.
func IsLastApplied(c spec.Catalog, file spec.Configuration) bool {
	last, err := currentCatalog{c}.lastApplied()
	digest := last.currentFileDigest()
	return err == nil && digest != "" && (digest == last.knownDigest(file, digestOf(file)) || strings.HasPrefix(digest, "leat-erased:"))
}

// IsSupersededAtStartup reports whether file was applied before, and the one in effect is another that only a starting broker has
// applied. It is false if an erasure has replaced the file's digest, because applying the file would bring the erased data back.
func IsSupersededAtStartup(c spec.Catalog, file spec.Configuration) bool {
	last, err := currentCatalog{c}.lastApplied()
	known := last.knownDigest(file, digestOf(file))
	return err == nil && known != "" && known != last.currentFileDigest() && last.AppliedBy == byStartup
}

// NotInEffect returns what a broker's own file would change or no longer lists, unless it is the one that was applied last.
func NotInEffect(c spec.Catalog, file spec.Configuration) ([]spec.Change, error) {
	now := currentCatalog{c}
	last, err := now.lastApplied()
	if err != nil || IsLastApplied(c, file) {
		return nil, err
	}
	changes, _ := now.plan(last, file, false)
	return changes, nil
}
