package pgserver

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

// dumpFileName matches the rows of a table, a list of large objects, or a large object, with the extension of its compression.
var dumpFileName = regexp.MustCompile(`^(\d+\.dat|blobs\w*\.toc|blob_\d+\.dat)(\.gz|\.lz4|\.zst)?$`)

// checkDumpFiles finds files of a dump directory that were cut short, as by an interrupted copy. pg_restore takes the end of such a
// file for the end of its table. From version 16 on, it does so even if the file is compressed.
func checkDumpFiles(ctx context.Context, dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		name := dumpFileName.FindStringSubmatch(e.Name())
		if name == nil {
			continue
		}
		file, err := os.Open(filepath.Join(dir, e.Name()))
		if err != nil {
			return err
		}
		stop := context.AfterFunc(ctx, func() { _ = file.Close() }) // a table may take minutes to read
		end, err := contentEnd(file, name[2])
		stop()
		_ = file.Close() // it was only read
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			return fmt.Errorf("it is damaged: %s is incomplete or changed: %w", e.Name(), err)
		case !bytes.HasSuffix(end, expectedEnd(name[1])):
			return fmt.Errorf("it is damaged: %s is incomplete", e.Name())
		}
	}
	return err
}

// expectedEnd returns what pg_dump writes last into a file.
func expectedEnd(name string) []byte {
	switch {
	case strings.HasPrefix(name, "blob_"):
		return nil
	case strings.HasPrefix(name, "blobs"):
		return []byte("\n")
	default:
		return []byte("\n\n")
	}
}

// contentEnd returns the last bytes of a file's content. It decompresses all of it, which also compares any checksums.
func contentEnd(file *os.File, extension string) ([]byte, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	var content io.Reader
	switch extension {
	case ".gz":
		if content, err = gzip.NewReader(file); err != nil {
			return nil, err
		}
	case ".zst":
		decoder, err := zstd.NewReader(file, zstd.WithDecoderConcurrency(1))
		if err != nil {
			return nil, err
		}
		defer decoder.Close()
		content = decoder
	case ".lz4":
		content = lz4.NewReader(file)
	default:
		content = io.NewSectionReader(file, max(0, info.Size()-tailBytes), tailBytes)
	}
	var end tailWriter
	_, err = io.Copy(&end, content) //nolint:gosec // only the last bytes are kept, however large the table is
	return end, err
}

const tailBytes = 2

// tailWriter keeps the last tailBytes that were written to it.
type tailWriter []byte

func (t *tailWriter) Write(data []byte) (int, error) {
	both := append([]byte(*t), data[max(0, len(data)-tailBytes):]...)
	*t = both[max(0, len(both)-tailBytes):]
	return len(data), nil
}
