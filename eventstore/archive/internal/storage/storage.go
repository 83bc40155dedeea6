// Package storage keeps the files of an archive, in a directory or in an S3 bucket.
package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"

	"leat/eventstore/safefile"
)

// Store is a flat set of named files. A missing file is reported as fs.ErrNotExist.
type Store interface {
	// String returns the location, in its normal form.
	fmt.Stringer
	// With returns the same store under another context.
	With(ctx context.Context) Store
	// Path returns the location of a file, for error messages.
	Path(name string) string
	// Create makes the directory if it is missing. A bucket has to exist.
	Create() error
	// Open opens a file. If the caller knows its size, a bucket gets no request before the first read.
	Open(name string, size int64) (File, error)
	// ReadFile returns a whole file.
	ReadFile(name string) ([]byte, error)
	// ReadRange returns a part of a file, with one request. It fails if the file is shorter.
	ReadRange(name string, offset, size int64) ([]byte, error)
	// Walk visits each file, in any order.
	Walk(visit func(name string, size int64)) error
	// Write stores a file atomically. The write callback supplies the content by filling a temporary local file.
	Write(name string, write func(*os.File) error) error
	// Remove deletes a file, if it exists.
	Remove(name string) error

	// Lock makes the caller the only writer, or returns ErrLocked.
	Lock() (unlock func() error, err error)
	// Leased reports whether the lock can expire under a writer that is still running. Only Swap stops such a writer.
	Leased() bool
	// Load returns a file's content and its current version, which a later Swap needs. A leased store may return ErrUnchanged
	// instead, if the file still has the known version, which is "" for none.
	Load(name string, known Version) ([]byte, Version, error)
	// Swap replaces a file. A leased store returns ErrChanged unless the file still has the old version, which is "" for a
	// missing file. No two writers may pass the same data.
	Swap(name string, data []byte, old Version) (Version, error)
}

// List returns the size of each file.
func List(s Store) (map[string]int64, error) {
	sizes := map[string]int64{}
	return sizes, s.Walk(func(name string, size int64) { sizes[name] = size })
}

// File is an open file. In a bucket, Read streams one response, and each ReadAt is a request.
type File interface {
	io.ReadCloser
	io.ReaderAt
	Size() int64
}

// Version identifies the content of a file.
type Version string

// UnknownSize makes Open find out the size.
const UnknownSize = -1

// Errors that callers tell apart.
var (
	ErrUnavailable = errors.New("the request to the bucket failed")
	ErrLocked      = errors.New("is being written by another leat archive")
	ErrUnchanged   = errors.New("has not changed")
	ErrChanged     = errors.New("was changed by another writer")
)

// IsOutage reports whether a read has failed because the store is inaccessible, and not because a file is missing or damaged.
func IsOutage(err error) bool {
	errno, failed := errors.AsType[syscall.Errno](err)
	return errors.Is(err, ErrUnavailable) || failed && !errors.Is(errno, fs.ErrNotExist) && errno != syscall.EIO
}

// readRange implements ReadRange for a store whose Open makes no request if it is given a size.
func readRange(s Store, name string, offset, size int64) ([]byte, error) {
	file, err := s.Open(name, offset+size)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	data := make([]byte, size)
	if _, err := io.ReadFull(io.NewSectionReader(file, offset, size), data); err != nil {
		return nil, fmt.Errorf("read %s: %w", s.Path(name), err)
	}
	return data, nil
}

var schemePattern = regexp.MustCompile(`^([A-Za-z][A-Za-z0-9+.-]*)://(.*)$`)

// At returns the store at a location: a directory, or s3://bucket/prefix. It makes no request. ctx applies to all later
// requests.
func At(ctx context.Context, location string) (Store, error) {
	parts := schemePattern.FindStringSubmatch(location)
	switch {
	case parts == nil && strings.HasPrefix(strings.ToLower(location), "s3:"): // a mistyped S3 URL would otherwise be taken for a local directory
		return nil, errors.New("a bucket is written s3://bucket/prefix, with two slashes; begin the path of a directory with ./")
	case parts == nil, filepath.VolumeName(location) != "": // C://archive is a path on Windows
		return dirStore(location), nil
	case strings.EqualFold(parts[1], "s3"):
		return newS3Store(ctx, parts[2])
	case strings.EqualFold(parts[1], "file") && filepath.VolumeName(strings.TrimPrefix(parts[2], "/")) != "": // file:///C:/archive
		return dirStore(strings.TrimPrefix(parts[2], "/")), nil
	case strings.EqualFold(parts[1], "file") && strings.HasPrefix(parts[2], "/"):
		return dirStore(parts[2]), nil
	}
	return nil, fmt.Errorf("an archive is a directory or s3://bucket/prefix, not %s://; AWS_ENDPOINT_URL names a server other than Amazon's", parts[1])
}

type localFile struct {
	*io.SectionReader
	io.Closer
}

// Local reads a local file from its beginning. Close closes that file.
func Local(file *os.File) (File, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	return localFile{io.NewSectionReader(file, 0, info.Size()), file}, nil
}

// Spool calls use with a file whose ReadAt is cheap: the file itself if it is local, or else a temporary copy.
func Spool(file File, use func(File) error) error {
	if _, remote := file.(*object); !remote {
		return use(file)
	}
	return withTempFile(func(scratch *os.File) error {
		size, err := io.Copy(scratch, file)
		if err != nil {
			return err
		}
		return use(localFile{io.NewSectionReader(scratch, 0, size), scratch})
	})
}

func withTempFile(use func(*os.File) error) error {
	file, err := NewTempFile()
	if err != nil {
		return err
	}
	defer file.Close()
	return use(file)
}

// NewTempFile returns a temporary file without a name, so that a killed process leaves no messages on the disk.
func NewTempFile() (*os.File, error) {
	file, err := safefile.Scratch("", "leat-archive-")
	if home, _ := os.UserHomeDir(); err != nil && home != "" { // a container may have no other writable place
		file, err = safefile.Scratch(home, "leat-archive-")
	}
	if err != nil {
		return nil, fmt.Errorf("make a temporary file (TMPDIR says where): %w", err)
	}
	return file, nil
}
