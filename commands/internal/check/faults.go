// Package check validates requests. It has the limits and the field rules that all commands share.
package check

import (
	"fmt"

	"leat/eventstore/domain"
)

// Faults collects a request's validation errors, item by item.
type Faults struct {
	List []domain.Error
}

// Add records an error. index is -1 if the error concerns no particular item.
func (f *Faults) Add(code domain.Code, index int, field, format string, args ...any) {
	f.Append(domain.Error{Code: code, Index: index, Field: field, Message: fmt.Sprintf(format, args...)})
}

// Append records an error that the caller has built.
func (f *Faults) Append(fault domain.Error) {
	if !f.Full() {
		f.List = append(f.List, fault)
	}
}

// Invalid records an invalid_field error.
func (f *Faults) Invalid(index int, field, format string, args ...any) {
	f.Add(domain.InvalidField, index, field, format, args...)
}

// Err returns nil, or one error that lists all faults.
func (f *Faults) Err() error {
	if len(f.List) == 0 {
		return nil
	}
	first := f.List[0]
	if len(f.List) > 1 {
		first.Errors = f.List
	}
	return &first
}

// Full reports whether the list takes no more faults.
func (f *Faults) Full() bool { return len(f.List) >= MaxFaults }
