package spec_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/spec"
)

// A schedule that sets both payload and payloadBase64 must equal its stored form, or every configuration plan would
// report a change.
func TestScheduleWithBothPayloadFieldsEqualsTheStoredOne(t *testing.T) {
	t.Parallel()
	file := []byte("[ 1 ]\n")
	stored := spec.ScheduleSpec{PayloadBase64: file, ContentType: spec.ContentJSON}.Settings()
	require.Equal(t, stored, spec.ScheduleSpec{Payload: []byte("[1]"), PayloadBase64: file}.Settings())
	require.NotEqual(t, stored, spec.ScheduleSpec{Payload: []byte("[2]"), PayloadBase64: file, ContentType: spec.ContentJSON}.Settings())
}
