package cli

import (
	"errors"
	"slices"

	"leat/api"
)

// isRejectedField reports whether the broker has refused a parameter or its value. A command that has added the parameter
// by itself can then do without it.
func isRejectedField(err error, field string) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && slices.ContainsFunc(p.Errors, func(item api.ProblemItem) bool { return item.Field == field })
}
