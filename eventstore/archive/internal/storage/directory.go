package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"leat/eventstore/safefile"
)

// dirStore is a Store in the file system.
type dirStore string

func (d dirStore) String() string             { return string(d) }
func (d dirStore) With(context.Context) Store { return d }
func (d dirStore) Path(name string) string    { return filepath.Join(string(d), name) }
func (d dirStore) Create() error              { return safefile.MkdirAll(string(d), 0o750) }
func (d dirStore) Leased() bool               { return false }

func (d dirStore) Open(name string, _ int64) (File, error) {
	file, err := os.Open(d.Path(name))
	if err != nil {
		return nil, err
	}
	local, err := Local(file)
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return local, nil
}

func (d dirStore) ReadFile(name string) ([]byte, error) { return os.ReadFile(d.Path(name)) }

func (d dirStore) ReadRange(name string, offset, size int64) ([]byte, error) {
	return readRange(d, name, offset, size)
}

func (d dirStore) Load(name string, _ Version) ([]byte, Version, error) {
	data, err := d.ReadFile(name)
	return data, "", err
}

// settleTime exceeds the resolution of any file system's timestamps. A file that is younger may change again and keep its time.
const settleTime = 3 * time.Second

// Stamp returns a text that changes whenever a file in a directory does, without reading the file. It returns "" if it cannot
// tell. It relies on clocks, so a writer must read the file.
func Stamp(s Store, name string) string {
	d, ok := s.(dirStore)
	if !ok {
		return ""
	}
	file, err := os.Open(d.Path(name)) // NFS answers a plain stat from its cache
	if err != nil {
		return ""
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil || time.Since(info.ModTime()) < settleTime {
		return ""
	}
	return fmt.Sprint(info.ModTime().UnixNano(), info.Size())
}

func (d dirStore) Walk(visit func(name string, size int64)) error {
	dir, err := os.Open(d.Path("."))
	if err != nil {
		return err
	}
	defer dir.Close()
	for {
		names, err := dir.Readdirnames(1024)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		for _, name := range names {
			if info, err := os.Stat(d.Path(name)); err == nil { // the entry may be a symlink, or already deleted
				visit(name, info.Size())
			}
		}
	}
}

// Write is atomic: it renames the file into place after syncing it to disk.
func (d dirStore) Write(name string, write func(*os.File) error) error {
	return safefile.Replace(d.Path(name), write)
}

func (d dirStore) Swap(name string, data []byte, _ Version) (Version, error) {
	return "", d.Write(name, safefile.Bytes(data))
}

func (d dirStore) Remove(name string) error {
	if err := safefile.Remove(d.Path(name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// lockFileName is an empty file that writers lock too, if it exists. NFS passes the lock of a file on to other hosts, but not
// that of a directory.
const lockFileName = "lock"

// Share prepares a store for writers on several hosts. For a directory, it creates the directory if needed, and adds a
// lock file that works across NFS.
func Share(s Store) error {
	if err := s.Create(); err != nil || s.Leased() {
		return err
	}
	return safefile.Overwrite(s.Path(lockFileName), safefile.Bytes(nil))
}

// Lock takes a lock that ends with the process, even if the process is killed.
func (d dirStore) Lock() (unlock func() error, err error) {
	unlockFolder, err := d.flock(string(d), os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	// The last writer may have been killed between a rename and its sync, and this one relies on what it finds.
	if err := safefile.SyncDir(string(d)); err != nil {
		return nil, errors.Join(err, unlockFolder())
	}
	unlockFile, err := d.flock(d.Path(lockFileName), os.O_RDWR)
	if errors.Is(err, fs.ErrNotExist) {
		return unlockFolder, nil
	} else if err != nil {
		return nil, errors.Join(err, unlockFolder())
	}
	return func() error { return errors.Join(unlockFile(), unlockFolder()) }, nil
}
