package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

const (
	requestTimeout          = 2 * time.Minute // timeout of a small request, including retries
	versioningTimeout       = 5 * time.Second // an erasure waits for this answer
	minUploadBytesPerSecond = 64 << 10        // bytes per second
	maxPutBytes             = 5 << 30         // S3 takes larger objects only in parts
)

// s3Store is a Store in an S3 bucket. The library retries failed requests with backoff.
type s3Store struct {
	*s3Server
	ctx    context.Context //nolint:containedctx // io.ReaderAt has no place for it
	name   string
	prefix string // empty, or with a slash at its end
}

// s3Server is what a store knows about its server, under any context.
type s3Server struct {
	transport              http.RoundTripper // nil for the network; see newClient
	current                atomic.Pointer[minio.Client]
	failed                 atomic.Bool // a request has failed since the settings were read
	supportsConditionalPut atomic.Bool // the server is known to honor conditional writes
	needsUnquotedETags     atomic.Bool
}

// newS3Store parses what follows s3://. As in the AWS CLI, the prefix is not percent-encoded.
func newS3Store(ctx context.Context, path string) (Store, error) {
	name, prefix, _ := strings.Cut(path, "/")
	if strings.ContainsAny(name, "@:") || strings.Contains(path, "?") {
		return nil, errors.New("s3://bucket/prefix takes no credentials, port or options: set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL")
	}
	if err := s3utils.CheckValidBucketName(name); err != nil {
		return nil, fmt.Errorf("s3://%s: %w", path, err)
	}
	b := &s3Store{ctx: ctx, name: name, s3Server: new(s3Server)}
	for part := range strings.SplitSeq(prefix, "/") {
		if part == "." || part == ".." {
			return nil, fmt.Errorf("s3://%s: a prefix cannot have the part %q", path, part)
		} else if part != "" {
			b.prefix += part + "/"
		}
	}
	client, err := newClient(name, nil)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", b, err)
	}
	b.current.Store(client)
	return b, nil
}

// client returns the client for a request. After a failure it reads the settings again, because credentials and
// certificate authorities rotate. Settings that are unreadable for the moment leave the former ones in place. So do those
// for another endpoint: a profile that is being rewritten may have none, which means Amazon.
func (b *s3Store) client() minio.Core {
	if b.failed.Swap(false) {
		if client, err := newClient(b.name, b.transport); err == nil && *client.EndpointURL() == *b.current.Load().EndpointURL() {
			b.current.Store(client)
		}
	}
	return minio.Core{Client: b.current.Load()}
}

func (b *s3Store) String() string          { return strings.TrimSuffix(b.Path(""), "/") }
func (b *s3Store) Path(name string) string { return "s3://" + b.name + "/" + b.prefix + name }
func (b *s3Store) Create() error           { return nil }
func (b *s3Store) Leased() bool            { return true }

func (b *s3Store) With(ctx context.Context) Store { return b.withContext(ctx) }

func (b *s3Store) withContext(ctx context.Context) *s3Store {
	same := *b
	same.ctx = ctx
	return &same
}

// wrapError translates an S3 error, and adds the file's name to it. A missing bucket is not reported as fs.ErrNotExist,
// because it would then look like an empty archive.
func (b *s3Store) wrapError(op, name string, err error) error {
	if err == nil {
		return nil
	}
	switch code := minio.ToErrorResponse(err).Code; {
	case code == minio.NoSuchKey:
		err = fs.ErrNotExist
	case code == minio.PreconditionFailed, errors.Is(err, ErrChanged):
		err = ErrChanged
	case code == "InvalidRange", errors.Is(err, errEmptyRange): // a bad byte range does not mean that the bucket is unavailable
		err = fmt.Errorf("it is shorter than the manifest says: %w", io.ErrUnexpectedEOF)
	case code != "":
		err = fmt.Errorf("%w: %w", ErrUnavailable, &refusalError{code: code, err: err})
	case errors.Is(err, fs.ErrNotExist): // a missing local file, such as the credentials file
		err = fmt.Errorf("%w: %s", ErrUnavailable, err.Error())
	default:
		err = fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	if errors.Is(err, ErrUnavailable) && b.ctx.Err() == nil {
		b.failed.Store(true)
	}
	return &fs.PathError{Op: op, Path: b.Path(name), Err: err}
}

// refusalError is an error response of the object store.
type refusalError struct {
	code string
	err  error
}

func (e *refusalError) Error() string { return e.code + ": " + e.err.Error() }

func (e *refusalError) Unwrap() error { return e.err }

// S3Code returns the error code of S3, such as NoSuchBucket. The CLI chooses its advice by it.
func (e *refusalError) S3Code() string { return e.code }

func (b *s3Store) Open(name string, size int64) (File, error) {
	if size == UnknownSize {
		ctx, cancel := context.WithTimeout(b.ctx, requestTimeout)
		defer cancel()
		defer b.watchForStall()()
		info, err := b.client().StatObject(ctx, b.name, b.prefix+name, minio.StatObjectOptions{})
		if err != nil {
			return nil, b.wrapError("open", name, err)
		}
		size = info.Size
	}
	return &object{bucket: b, name: name, size: size}, nil
}

func (b *s3Store) ReadFile(name string) ([]byte, error) {
	data, _, err := b.Load(name, "")
	return data, err
}

func (b *s3Store) ReadRange(name string, offset, size int64) ([]byte, error) {
	return readRange(b, name, offset, size)
}

func (b *s3Store) Load(name string, known Version) ([]byte, Version, error) {
	if known != "" { // not all servers answer If-None-Match on a read as S3 does, but all serve ranges
		first := &object{bucket: b, name: name, size: 1}
		_, err := io.ReadAll(first)
		_ = first.Close()
		if err != nil {
			return nil, "", err
		} else if first.version == known {
			return nil, known, ErrUnchanged
		}
	}
	o := &object{bucket: b, name: name, size: UnknownSize}
	defer o.Close()
	data, err := io.ReadAll(o)
	return data, o.version, err
}

func (b *s3Store) Walk(visit func(name string, size int64)) error {
	ctx, cancel := context.WithCancel(b.ctx)
	defer cancel()
	stalled := time.AfterFunc(requestTimeout, cancel)
	defer stalled.Stop()
	for info := range b.client().ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: b.prefix}) {
		if info.Err != nil {
			return b.wrapError("list", "", info.Err)
		}
		visit(strings.TrimPrefix(info.Key, b.prefix), info.Size)
		stalled.Reset(requestTimeout)
	}
	return b.wrapError("list", "", ctx.Err()) // the iterator stops without an error when its context ends
}

func (b *s3Store) Write(name string, write func(*os.File) error) error {
	return withTempFile(func(file *os.File) error {
		if err := write(file); err != nil {
			return err
		}
		info, err := file.Stat()
		if err == nil {
			_, err = b.put(name, io.NewSectionReader(file, 0, info.Size()), minio.PutObjectOptions{})
		}
		return err
	})
}

func (b *s3Store) put(name string, content *io.SectionReader, options minio.PutObjectOptions) (Version, error) {
	ctx, cancel := context.WithTimeout(b.ctx, requestTimeout+time.Duration(content.Size()/minUploadBytesPerSecond)*time.Second)
	defer cancel()
	// Buckets with Object Lock require the MD5. Multipart upload is disabled, so that a killed process leaves no
	// orphaned parts.
	options.SendContentMd5 = true
	options.DisableContentSha256 = true
	options.DisableMultipart = content.Size() <= maxPutBytes
	info, err := b.client().Client.PutObject(ctx, b.name, b.prefix+name, content, content.Size(), options)
	return Version(info.ETag), b.wrapError("write", name, err)
}

// putIf is a conditional write: it succeeds only if the file still has the old version.
func (b *s3Store) putIf(name string, data []byte, old Version) (Version, error) {
	options := minio.PutObjectOptions{ContentType: "application/json"}
	if old == "" {
		options.SetMatchETagExcept("*")
	} else {
		options.SetMatchETag(string(old))
	}
	if b.needsUnquotedETags.Load() {
		b = b.withContext(context.WithValue(b.ctx, unquoteETag{}, true))
	}
	version, err := b.put(name, io.NewSectionReader(bytes.NewReader(data), 0, int64(len(data))), options)
	if errors.Is(err, fs.ErrNotExist) {
		err = b.wrapError("write", name, ErrChanged)
	}
	return version, err
}

func (b *s3Store) Swap(name string, data []byte, old Version) (Version, error) {
	version, err := b.putIf(name, data, old)
	if !errors.Is(err, ErrChanged) {
		return version, err
	}
	switch stored, current, loadErr := b.Load(name, ""); {
	case errors.Is(loadErr, ErrUnavailable): // the conflict may have been with our own first attempt
		return "", loadErr
	case loadErr != nil:
		return "", err
	case bytes.Equal(stored, data): // after a lost response, the retry conflicts with our own first attempt
		return current, nil
	case current != old || b.supportsConditionalPut.Load():
		return "", err
	case !b.needsUnquotedETags.Swap(true):
		// The condition held, and was refused. Ceph and DigitalOcean Spaces match only an ETag without the quotes that
		// HTTP prescribes. The spelling changes only until checkConditionalPut has accepted one.
		return b.Swap(name, data, old)
	}
	b.needsUnquotedETags.Store(false)
	return "", fmt.Errorf("the server of %s refuses a conditional write (If-Match) although the ETag matches, with and without quotes", b)
}

// Versioned reports whether a store keeps the old versions of the files that are replaced or deleted. file names one
// that exists.
func Versioned(s Store, file string) (bool, error) {
	b, isBucket := s.(*s3Store)
	if !isBucket {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(b.ctx, versioningTimeout)
	defer cancel()
	if config, err := b.client().GetBucketVersioning(ctx, b.name); err == nil {
		return config.Enabled() || config.Suspended(), nil
	}
	// That request needs a permission of its own, and an object's version ID does not.
	info, err := b.client().StatObject(ctx, b.name, b.prefix+file, minio.StatObjectOptions{})
	return info.VersionID != "", err
}

func (b *s3Store) Remove(name string) error {
	ctx, cancel := context.WithTimeout(b.ctx, requestTimeout)
	defer cancel()
	err := b.wrapError("remove", name, b.client().RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{}))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
