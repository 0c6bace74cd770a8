package api

import "context"

// Image is a row of the image catalog.
type Image struct {
	Name   string `json:"name"` // such as "debian:13"
	Kind   string `json:"kind"` // "qemu" or "lxc"
	Title  string `json:"title"`
	Source string `json:"source"`
	// User is the default login, or "" if the source does not name one.
	User string `json:"user"`
	// NoSSH is set if the image is known to have no SSH server.
	NoSSH bool `json:"no-ssh,omitempty"`
	// Cached are the IDs of the downloaded copies that the answering node can use, newest first.
	Cached []string `json:"cached"`
}

// ImagePull asks for the current version of an image on a storage.
type ImagePull struct {
	Name string
	Kind string
	// Storage is chosen by the node if it is empty.
	Storage string
}

// Images is the catalog of cloud images and container templates.
type Images interface {
	// Images returns one row for each name and kind. A source that cannot be read is left out.
	Images(ctx context.Context) ([]Image, error)
	// PullImage starts a task that downloads an image, unless the storage has its current version.
	PullImage(ctx context.Context, p ImagePull) (upid string, err error)
}
