package backup

import (
	"context"
	"os"
)

// Engine runs operations on the target at a location. The methods are those of [Target], with data that can be passed
// to another process. They return soon after ctx ends, even if the target hangs. They respect storage.Bandwidth, and
// do not close the files that they are given.
type Engine interface {
	// Init prepares a location for its first use. It creates a repository, or checks the password of an existing one.
	Init(ctx context.Context, at Location) error
	// CheckPassword returns ErrPassword if the password does not open a repository. Like Init, it reads no index.
	CheckPassword(ctx context.Context, at Location) error
	// ChangePassword replaces a repository's password atomically. After model.ErrInvalid and ErrPassword the old one
	// applies, and after any other error either may.
	ChangePassword(ctx context.Context, at Location, password string) error
	List(ctx context.Context, at Location) ([]Info, error)
	Backup(ctx context.Context, at Location, r Request) (Result, error)
	Manifest(ctx context.Context, at Location, name string) (Manifest, error)
	// Restore returns when all data is durable. An empty request verifies the backup.
	Restore(ctx context.Context, at Location, name string, r RestoreRequest) error
	Annotate(ctx context.Context, at Location, name string, a Annotation) error
	Delete(ctx context.Context, at Location, names ...string) error
	Maintain(ctx context.Context, at Location) error
}

// Location is where a target is. One of Dump, Repository and Stream is set.
type Location struct {
	// Storage is the name of the storage, for messages.
	Storage string
	// Dump is a directory of archives. Its parent exists and is mounted.
	Dump       string
	Repository *Repository
	// Stream has one archive without a name. It supports Backup, or Manifest followed by one Restore.
	Stream *Stream
}

// Repository is a kopia repository. Exactly one of Path, S3 and SFTP is set.
type Repository struct {
	Password string
	// PendingPassword is tried after Password. It is the new password during a change, and otherwise "".
	PendingPassword string
	// FailFast gives up within seconds if the server refuses the first request. Otherwise requests are retried until a
	// timeout.
	FailFast bool
	// Cache is a private directory of this node for this repository. Its content may be deleted at any time.
	Cache string
	Path  string
	S3    *S3
	SFTP  *SFTP
}

// S3 is a bucket.
type S3 struct {
	// Endpoint is a host and an optional port.
	Endpoint               string
	Bucket, Prefix, Region string
	AccessKey, SecretKey   string
	// PlainHTTP disables TLS.
	PlainHTTP bool
	// RootCA is a PEM certificate to trust instead of the system's.
	RootCA []byte
}

// SFTP is a directory on an SSH server.
type SFTP struct {
	Host       string
	Port       int
	User, Path string
	// Password or PrivateKey authenticates the user.
	Password, PrivateKey string
	// HostKey is the server's public key, such as "ssh-ed25519 AAAA…". It is required.
	HostKey string
}

// Request is a [Source] whose disks are not yet open.
type Request struct {
	Manifest
	// Exports has the content of each of Disks, by device. A Disk.Size of 0 is the size of its export.
	Exports map[string]Export
	Tree    *Tree
	WriteOptions
}

// Export is a point-in-time view of a disk. It is read from the first of Socket, Path and Data that is set.
type Export struct {
	// Socket is connected to an NBD server, before the handshake, and Name is the export there.
	Socket *os.File `json:"-"`
	Name   string
	// Base is the Disk.Mark of the backup since which the changes are known, or "". They are in the export's dirty
	// bitmap Bitmap, or for Path in Changes.
	Bitmap, Base string
	Changes      []Extent
	// Discard lets the reader discard the ranges before its read position, which it then cannot read again.
	Discard bool

	// Path and Format are an image that nothing writes, as storage.Driver.Attach returns it.
	Path, Format string
	// NoLock reads Path without QEMU's image lock.
	NoLock bool

	// Data is the whole of a small disk, such as a TPM's state.
	Data []byte
}

// RestoreRequest is a [Destination] whose disks are not yet open.
type RestoreRequest struct {
	// Volumes are new volumes, by device.
	Volumes map[string]Volume
	Tree    *Tree
}

// Volume is an image as storage.Driver.Attach returns it.
type Volume struct{ Path, Format string }
