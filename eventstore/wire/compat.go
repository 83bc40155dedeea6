package wire

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (e Event) AppendJSON(b []byte) []byte { return MustAppend(b, e) }
