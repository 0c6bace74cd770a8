package qemu

import (
	"net/url"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// nfsPrefix begins the path of an image on an NFS server that this node does not mount: "nfs://server/path?uid=0&gid=0", as qemu-img takes it.
const nfsPrefix = "nfs://"

// isRemote reports whether QEMU opens an image by a client of its own, so that the node has no file of it.
func isRemote(path string) bool { return isRBD(path) || isNFS(path) }

func isNFS(path string) bool { return strings.HasPrefix(path, nfsPrefix) }

// nfsFile is such an image as QEMU's block layer opens it. The server takes the guest's QEMU for root, whose the images are.
func nfsFile(path string) (Argument, error) {
	u, err := url.Parse(path)
	if err != nil || !isNFS(path) || u.Host == "" || !strings.HasPrefix(u.Path, "/") {
		return nil, model.Errorf(model.ErrUnavailable, "%q is not a valid NFS image URL: expected nfs://server/path", path)
	}
	return Argument{{"driver", "nfs"}, {"server", Argument{{"type", "inet"}, {"host", u.Host}}}, {"path", u.Path}, {"user", 0}, {"group", 0}}, nil
}
