package storage

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"sync"
)

// Cache size limits.
const (
	maxCachedBytes = 1 << 30
	maxCachedFiles = 1000
)

// MaxOpenCachedFiles is how many of the most recently opened files are never evicted, because they may still be in use.
const MaxOpenCachedFiles = 4

// Cache is a Store that downloads each file of a bucket once, as a whole, for a caller that reads it several times. The copies are
// temporary files without names.
type Cache struct {
	Store
	*downloadCache
}

type downloadCache struct {
	mu    sync.Mutex
	files []*cachedFile // in LRU order, most recently opened last
	bytes int64
}

type cachedFile struct {
	name      string
	file      *os.File
	size      int64
	evictLast bool
}

// NewCache returns a Cache, which has to be closed.
func NewCache(s Store) Cache { return Cache{s, &downloadCache{}} }

// With returns a Cache with another context that shares the downloaded files.
func (c Cache) With(ctx context.Context) Store { return Cache{c.Store.With(ctx), c.downloadCache} }

// Open opens a file, and downloads it first if it is in a bucket and not cached. The result has the file's actual size,
// even if size differs.
func (c Cache) Open(name string, size int64) (File, error) {
	if !c.Leased() {
		return c.Store.Open(name, size)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.take(name)
	if d == nil {
		var err error
		if d, err = c.download(name); err != nil {
			return nil, err
		}
	}
	c.files = append(c.files, d)
	c.bytes += d.size
	for len(c.files) > MaxOpenCachedFiles && (c.bytes > maxCachedBytes || len(c.files) > maxCachedFiles) {
		spare := slices.IndexFunc(c.files[:len(c.files)-MaxOpenCachedFiles], func(d *cachedFile) bool { return !d.evictLast })
		c.drop(c.files[max(spare, 0)].name)
	}
	return localFile{io.NewSectionReader(d.file, 0, d.size), io.NopCloser(nil)}, nil
}

func (c Cache) download(name string) (*cachedFile, error) {
	remote, err := c.Store.Open(name, UnknownSize)
	if err != nil {
		return nil, err
	}
	defer remote.Close()
	file, err := NewTempFile()
	if err != nil {
		return nil, err
	}
	size, err := io.Copy(file, remote)
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return &cachedFile{name: name, file: file, size: size}, nil
}

// Keep marks a cached file to be evicted last.
func (c Cache) Keep(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range c.files {
		d.evictLast = d.evictLast || d.name == name
	}
}

// Remove deletes the file and its cached copy.
func (c Cache) Remove(name string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.drop(name)
	return c.Store.Remove(name)
}

// Close deletes all cached copies.
func (c Cache) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.files) > 0 {
		c.drop(c.files[0].name)
	}
}

func (c *downloadCache) take(name string) *cachedFile {
	i := slices.IndexFunc(c.files, func(d *cachedFile) bool { return d.name == name })
	if i < 0 {
		return nil
	}
	d := c.files[i]
	c.files = slices.Delete(c.files, i, i+1)
	c.bytes -= d.size
	return d
}

func (c *downloadCache) drop(name string) {
	if d := c.take(name); d != nil {
		_ = d.file.Close() // the file is discarded, so the error does not matter
	}
}
