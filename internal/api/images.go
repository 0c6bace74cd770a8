package api

import (
	"cmp"
	"context"
	"path"

	"sauh.dev/sauh/internal/storage"
)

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
	// CPU is the lowest CPU level that the image boots with, such as "x86-64-v3", if the source names one.
	CPU string `json:"cpu,omitempty"`
	// Cached are the volume IDs of the downloaded copies that the responding node can use, newest first.
	Cached []string `json:"cached"`
}

// ImagePull asks for the current version of an image on a storage.
type ImagePull struct {
	Name string
	Kind string
	// Storage is chosen by the node if it is empty.
	Storage string
	// Allowed limits that choice.
	Allowed func(storage string) bool
}

// Images is the catalog of cloud images and container templates.
type Images interface {
	// Images returns one row for each name and kind. A source that cannot be read is left out.
	Images(ctx context.Context) ([]Image, error)
	// PullImage starts a task that downloads an image, unless the storage has its current version.
	PullImage(ctx context.Context, p ImagePull) (upid string, err error)
	// Templates returns the container templates of all sources, with the fields of Proxmox VE's appliance index.
	Templates(ctx context.Context) ([]map[string]string, error)
	// DownloadTemplate starts a task that saves one of them under its own name. ErrInvalid for an unknown one.
	DownloadTemplate(ctx context.Context, storage, template string) (upid string, err error)
	// RegistryTags lists the tags of a repository in an OCI registry.
	RegistryTags(ctx context.Context, repository string) ([]string, error)
	// PullFromRegistry starts a task that saves an OCI image as a container template.
	PullFromRegistry(ctx context.Context, storage, reference, file string) (upid string, err error)
}

// ImageLogMark precedes the volume ID in the last line that the task of [Images.PullImage] logs.
const ImageLogMark = "the image is "

// RegistryFile returns the file name of a pulled OCI image as Proxmox VE derives it. filename may be empty.
func RegistryFile(reference, filename string) string {
	return storage.UploadName(path.Base(cmp.Or(filename, reference))) + ".tar"
}

// ImageSource is a source of images, with its state on the responding node.
type ImageSource struct {
	Name string `json:"name"`
	Type string `json:"type"` // index, aplinfo, builder or builtin
	URL  string `json:"url,omitempty"`
	// Keys are the fingerprints of the OpenPGP keys that may sign the index. Without any, it needs no signature.
	Keys     []string `json:"keys,omitempty"`
	Comment  string   `json:"comment,omitempty"`
	Builtin  bool     `json:"builtin"`
	Disabled bool     `json:"disabled"`
	Images   int      `json:"images"`
	// Updated is when the index was last read, in Unix seconds. Error says why the last attempt failed.
	Updated int64  `json:"updated,omitempty"`
	Error   string `json:"error,omitempty"`
}

// ImageSources edits images.cfg. The setting "key" is an armored OpenPGP key, or a binary one in base64.
type ImageSources interface {
	// ImageSources lists the sources in their order of precedence.
	ImageSources(ctx context.Context) ([]ImageSource, error)
	// AddImageSource refuses an enabled source whose index cannot be read or verified.
	AddImageSource(ctx context.Context, name, typ string, settings map[string]string) error
	// ChangeImageSource does the same for a new URL or key. A built-in source can only be disabled and enabled.
	ChangeImageSource(ctx context.Context, name string, e Edit) error
	// RemoveImageSource keeps the images that were downloaded.
	RemoveImageSource(ctx context.Context, name string) error
	// UpdateImageSources starts a task that reads the indexes of all enabled sources on this node.
	UpdateImageSources(ctx context.Context) (upid string, err error)
}
