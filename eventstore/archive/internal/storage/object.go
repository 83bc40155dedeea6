package storage

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/minio/minio-go/v7"
)

// maxEmptyRetries is how many responses in a row may break off without any data.
const maxEmptyRetries = 3

// errEmptyRange marks an empty response, which some servers send for a range beyond the end of an object.
var errEmptyRange = errors.New("the range is empty")

// object is a File in a bucket. It resumes a response that breaks off or stalls.
type object struct {
	bucket *s3Store
	name   string
	size   int64 // the object's size; UnknownSize until the first response
	offset int64 // offset of the next Read

	version Version
	age     time.Duration // the object's age when the response was sent, by the server's clock

	body   io.ReadCloser // nil: there is no open response
	cancel context.CancelFunc
}

func (o *object) Size() int64 { return o.size }

func (o *object) Read(p []byte) (n int, err error) {
	for range maxEmptyRetries {
		if o.body == nil && o.offset != o.size {
			if err := o.requestRemainingBytes(); err != nil {
				return 0, o.bucket.wrapError("read", o.name, err)
			}
		}
		if o.offset == o.size {
			return 0, io.EOF
		}
		n, err = o.readBody(p)
		o.offset += int64(n)
		if err != nil {
			_ = o.Close()
		}
		if n > 0 || err == nil {
			return n, nil
		}
	}
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return 0, o.bucket.wrapError("read", o.name, err)
}

// readBody waits for the next bytes of the open response.
func (o *object) readBody(p []byte) (int, error) {
	defer time.AfterFunc(requestTimeout, o.cancel).Stop()
	defer o.bucket.watchForStall()()
	return o.body.Read(p[:min(int64(len(p)), o.size-o.offset)])
}

// requestRemainingBytes asks for the rest of the object.
func (o *object) requestRemainingBytes() error {
	var options minio.GetObjectOptions
	if o.size != UnknownSize {
		if err := options.SetRange(o.offset, o.size-1); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancel(o.bucket.ctx)
	defer time.AfterFunc(requestTimeout, cancel).Stop()
	defer o.bucket.watchForStall()()
	body, info, header, err := o.bucket.client().GetObject(ctx, o.bucket.name, o.bucket.prefix+o.name, options)
	if err != nil {
		cancel()
		return err
	}
	o.body = body
	o.cancel = cancel
	switch {
	case o.version != "" && o.version != Version(info.ETag):
		err = ErrChanged
	case o.offset > 0 && header.Get("Content-Range") == "":
		err = errors.New("the server ignores ranges")
	case o.size != UnknownSize && info.Size == 0:
		err = errEmptyRange
	case o.size == UnknownSize && info.Size < 0:
		err = errors.New("the server does not tell the size")
	case o.size == UnknownSize:
		o.size = info.Size
	}
	if err != nil {
		return errors.Join(err, o.Close())
	}
	o.version = Version(info.ETag)
	if now, err := time.Parse(time.RFC1123, header.Get("Date")); err == nil {
		o.age = now.Sub(info.LastModified)
	}
	return nil
}

func (o *object) ReadAt(p []byte, offset int64) (int, error) {
	if offset >= o.size {
		return 0, io.EOF
	}
	part := &object{bucket: o.bucket, name: o.name, offset: offset, size: min(o.size, offset+int64(len(p)))}
	defer part.Close()
	n, err := io.ReadFull(part, p[:part.size-offset])
	if err == nil && n < len(p) {
		err = io.EOF
	}
	return n, err
}

func (o *object) Close() error {
	if o.body != nil {
		_ = o.body.Close() // errors do not matter after reading
		o.cancel()
		o.body = nil
	}
	return nil
}
