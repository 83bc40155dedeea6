package cli

import (
	"bytes"
	"io"
	"os"

	"leat/eventstore/safefile"
)

// maxSpoolMemoryBytes is how many bytes a spool holds before it moves them to a temporary file.
const maxSpoolMemoryBytes = 1 << 20

// spool is a buffer that spills to a temporary file.
type spool struct {
	file     *os.File
	size     int64  // bytes written to the file
	buffered []byte // buffered bytes that follow the file's content
}

func (s *spool) empty() bool { return s.size == 0 && len(s.buffered) == 0 }

func (s *spool) write(text []byte) error {
	if s.buffered = append(s.buffered, text...); len(s.buffered) < maxSpoolMemoryBytes {
		return nil
	}
	if s.file == nil {
		s.file, _ = safefile.Scratch("", "leat-output-")
	}
	if s.file == nil { // a container may have no writable folder, so the text stays in memory
		return nil
	}
	n, err := s.file.Write(s.buffered)
	s.size += int64(n)
	s.buffered = s.buffered[:0]
	return err
}

func (s *spool) reader() io.Reader {
	if s.file == nil {
		return bytes.NewReader(s.buffered)
	}
	return io.MultiReader(io.NewSectionReader(s.file, 0, s.size), bytes.NewReader(s.buffered))
}

func (s *spool) close() {
	if s.file != nil {
		_ = s.file.Close()
	}
}
