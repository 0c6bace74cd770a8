package repo

import (
	"bytes"
	"context"
	"crypto/md5"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/kopia/kopia/repo/blob"
	"github.com/kopia/kopia/repo/format"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// bucket is a backend with the layout of kopia's S3 storage. It uses only the given credentials, and no proxy.
type bucket struct {
	client       minio.Core
	transport    *http.Transport
	name, prefix string
}

// s3Prefix is a directory, so that the repositories "a" and "ap" do not see each other's blobs.
func s3Prefix(at backup.S3) string {
	return strings.TrimPrefix(strings.Trim(at.Prefix, "/")+"/", "/")
}

func newBucket(at backup.S3, timeout time.Duration) (backend, error) {
	if at.Bucket == "" || at.AccessKey == "" || at.SecretKey == "" {
		return nil, model.Invalidf("bucket", "an S3 repository requires a bucket, an access key and a secret key")
	}
	transport := &http.Transport{
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return dial(ctx, address, timeout)
		},
		TLSClientConfig:     &tls.Config{},
		MaxIdleConnsPerHost: readers,
		DisableCompression:  true,
	}
	if len(at.RootCA) > 0 {
		transport.TLSClientConfig.RootCAs = x509.NewCertPool()
		if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(at.RootCA) {
			return nil, model.Invalidf("ca-cert", "expected a certificate in PEM format")
		}
	}
	client, err := minio.New(at.Endpoint, &minio.Options{
		Creds:        credentials.NewStaticV4(at.AccessKey, at.SecretKey, ""),
		Secure:       !at.PlainHTTP,
		Transport:    transport,
		Region:       at.Region,
		BucketLookup: minio.BucketLookupPath,
		MaxRetries:   1, // one attempt
	})
	if err != nil {
		return nil, model.Invalidf("endpoint", "expected a host and an optional port: %v", err)
	}
	client.SetS3EnableDualstack(false)
	return &bucket{client: minio.Core{Client: client}, transport: transport, name: at.Bucket, prefix: s3Prefix(at)}, nil
}

func (b *bucket) translate(err error) error {
	if errors.As(err, new(*tls.CertificateVerificationError)) {
		return permanentErrorf("%v; check the endpoint, or set ca-cert", err)
	}
	if errors.Is(err, http.ErrSchemeMismatch) {
		return permanentErrorf("the server does not use TLS: check the port, or set tls to 0")
	}
	var response minio.ErrorResponse
	if !errors.As(err, &response) {
		return err
	}
	switch status, code := response.StatusCode, response.Code; {
	case code == minio.NoSuchBucket:
		return permanentErrorf("bucket %s does not exist: check the name, or create the bucket", b.name)
	case status == http.StatusNotFound:
		return blob.ErrBlobNotFound
	case status == http.StatusRequestedRangeNotSatisfiable:
		return blob.ErrInvalidRange
	case status == http.StatusInsufficientStorage, strings.Contains(code, "QuotaExceeded"),
		strings.Contains(response.Message, "no space left on device"):
		return storage.ErrNoSpace
	case status == http.StatusForbidden, status == http.StatusUnauthorized:
		return permanentErrorf("access denied (%s): check access-key, secret-key, the bucket's policy and the clock",
			code)
	case status == http.StatusBadRequest && code != "RequestTimeout", status/100 == 3:
		return permanentErrorf("the server rejected the request (%v): check endpoint, bucket, region and tls", err)
	}
	return err
}

func (b *bucket) get(ctx context.Context, id blob.ID, offset, length int64) ([]byte, error) {
	if length == 0 {
		_, err := b.stat(ctx, id)
		return nil, err
	}
	var o minio.GetObjectOptions
	if length > 0 && o.SetRange(offset, offset+length-1) != nil {
		return nil, blob.ErrInvalidRange
	}
	body, info, _, err := b.client.GetObject(ctx, b.name, b.prefix+string(id), o)
	if err != nil {
		return nil, b.translate(err)
	}
	defer body.Close()
	if info.Size < 0 { // the response has no Content-Length
		data, err := io.ReadAll(io.LimitReader(body, maxBlobSize))
		if err != nil {
			return nil, err
		}
		return data, blob.EnsureLengthExactly(len(data), length)
	}
	if info.Size > maxBlobSize || length > 0 && info.Size != length {
		return nil, blob.ErrInvalidRange
	}
	data := make([]byte, info.Size)
	_, err = io.ReadFull(body, data)
	return data, err
}

func (b *bucket) stat(ctx context.Context, id blob.ID) (blob.Metadata, error) {
	info, err := b.client.StatObject(ctx, b.name, b.prefix+string(id), minio.StatObjectOptions{})
	return blob.Metadata{BlobID: id, Length: info.Size, Timestamp: info.LastModified}, b.translate(err)
}

// list is not recursive: another repository may be nested below the prefix.
func (b *bucket) list(ctx context.Context, prefix blob.ID) ([]blob.Metadata, error) {
	var all []blob.Metadata
	for o := range b.client.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: b.prefix + string(prefix)}) {
		if o.Err != nil {
			return nil, b.translate(o.Err)
		}
		storage.ResetStallTimeout(ctx) // a listing of all packs takes many requests
		if id := strings.TrimPrefix(o.Key, b.prefix); id != "" && !strings.Contains(id, "/") {
			all = append(all, blob.Metadata{BlobID: blob.ID(id), Length: o.Size, Timestamp: o.LastModified})
		}
	}
	return all, ctx.Err() // the iterator ends silently with its context
}

// progressReader reports each read of an upload as progress.
type progressReader struct {
	io.ReadSeeker
	onRead func()
}

func (r progressReader) Read(p []byte) (int, error) {
	r.onRead()
	return r.ReadSeeker.Read(p)
}

func (b *bucket) upload(ctx context.Context, id blob.ID, data []byte, o minio.PutObjectOptions) error {
	sum := md5.Sum(data)
	o.ContentType, o.DisableContentSha256 = "application/x-kopia", true
	body := progressReader{bytes.NewReader(data), func() { storage.ResetStallTimeout(ctx) }}
	_, err := b.client.PutObject(ctx, b.name, b.prefix+string(id), body, int64(len(data)),
		base64.StdEncoding.EncodeToString(sum[:]), "", o)
	return err
}

func (b *bucket) put(ctx context.Context, id blob.ID, data []byte) error {
	return b.translate(b.upload(ctx, id, data, minio.PutObjectOptions{}))
}

func (b *bucket) remove(ctx context.Context, id blob.ID) error {
	err := b.translate(b.client.RemoveObject(ctx, b.name, b.prefix+string(id), minio.RemoveObjectOptions{}))
	if errors.Is(err, blob.ErrBlobNotFound) {
		return nil
	}
	return err
}

func (b *bucket) create(ctx context.Context, data []byte) error {
	all, err := b.list(ctx, "")
	if err != nil {
		return err
	}
	for _, m := range all {
		if m.BlobID == format.KopiaRepositoryBlobID {
			return blob.ErrBlobAlreadyExists
		}
	}
	if len(all) > 0 {
		return errNotEmpty(string(all[0].BlobID))
	}
	var exclusive minio.PutObjectOptions
	exclusive.SetMatchETagExcept("*")
	err = b.upload(ctx, format.KopiaRepositoryBlobID, data, exclusive)
	switch minio.ToErrorResponse(err).StatusCode {
	case http.StatusPreconditionFailed:
		return blob.ErrBlobAlreadyExists
	case http.StatusNotImplemented:
		return b.put(ctx, format.KopiaRepositoryBlobID, data)
	}
	return b.translate(err)
}

// sweep has nothing to do, because an interrupted upload leaves no object.
func (b *bucket) sweep(context.Context, time.Time) error { return nil }

func (b *bucket) close() { b.transport.CloseIdleConnections() }
