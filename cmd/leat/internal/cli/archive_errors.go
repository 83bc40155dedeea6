package cli

import (
	"crypto/tls"
	"errors"
	"net"
	"syscall"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
)

const s3CredentialsAdvice = "check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN, or the profile in AWS_PROFILE"

// s3Error is an error response of an object store.
type s3Error interface {
	error
	S3Code() string
}

// s3ErrorAdvice says what to do about the error codes of S3.
var s3ErrorAdvice = map[string]string{
	"NoSuchBucket":          "create the bucket, or check its name and AWS_ENDPOINT_URL",
	"AccessDenied":          "reading needs s3:GetObject and s3:ListBucket; writing also needs s3:PutObject and s3:DeleteObject",
	"InvalidAccessKeyId":    s3CredentialsAdvice,
	"SignatureDoesNotMatch": s3CredentialsAdvice,
	"ExpiredToken":          s3CredentialsAdvice,
}

// archiveAdvice returns what to do if the storage of an archive has failed, and "" for other errors.
func archiveAdvice(cmd *cobra.Command, err error) string {
	if errors.Is(err, syscall.ENOTDIR) && (cmd.Flags().Changed("archive") || canonicalCommandPath(cmd) == "archive") {
		return "an archive is a whole directory, not one of its files"
	}
	if isArchiveDamaged(err) && canonicalCommandPath(cmd) == "restore" {
		return "or put the file back from a backup"
	} else if isArchiveDamaged(err) {
		return "put the file back from a backup; if the log still has its events, leat archive --to ARCHIVE --repair writes it again"
	}
	if !errors.Is(err, archive.ErrUnavailable) {
		return ""
	}
	if refusal, ok := errors.AsType[s3Error](err); ok && s3ErrorAdvice[refusal.S3Code()] != "" {
		return s3ErrorAdvice[refusal.S3Code()]
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return "name the CA of the object store in AWS_CA_BUNDLE"
	}
	if _, ok := errors.AsType[*net.OpError](err); ok {
		return "the object store does not respond: check AWS_ENDPOINT_URL and the network"
	}
	return "docs/reference/settings.md lists the settings of object storage"
}

func isArchiveDamaged(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Code == domain.ArchiveDamaged || errors.Is(err, &domain.Error{Code: domain.ArchiveDamaged})
}

// archiveRefusalError is a problem that comes from an archive, in a command that also calls a broker.
type archiveRefusalError struct{ *api.Problem }

func (e *archiveRefusalError) Unwrap() error { return e.Problem }

func isArchiveRefusal(err error) bool {
	_, ok := errors.AsType[*archiveRefusalError](err)
	return ok
}
