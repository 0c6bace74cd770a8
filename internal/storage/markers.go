package storage

import "context"

// MarkerStore is a Driver that keeps markers: small named values through which nodes that share the storage inform each
// other without a network between them. Every shared storage is one. A name has the form "group/name", with lowercase
// letters, digits and '-' in both parts. On a storage with files, a marker is the file .sauh/group/name.
type MarkerStore interface {
	// Markers returns the markers whose names start with prefix, which includes the group and its slash. The result
	// includes every marker that another node had set before the call. Errors: ErrUnavailable.
	Markers(ctx context.Context, prefix string) (map[string][]byte, error)
	// SetMarker creates or replaces a marker atomically. The value is text.
	SetMarker(ctx context.Context, name string, value []byte) error
}

// MaxMarker is how many bytes of a marker are read.
const MaxMarker = 4096
