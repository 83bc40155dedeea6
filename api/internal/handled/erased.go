package handled

import (
	"bytes"

	"leat/api"
)

// IsErased reports whether a stream's message has been erased. Projectors and typed handlers skip it, because its empty
// payload would stop them for good.
func IsErased(content api.Content) bool {
	return len(content.Bytes()) == 0 && bytes.Contains(content.Headers, []byte(`"leat-erased"`))
}
