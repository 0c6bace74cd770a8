package qemu

import (
	"context"
	"os"

	"sauh.dev/sauh/internal/storage"
)

// Blockdevs returns the values of the --blockdev options with which another QEMU program, running as root, opens d
// like a guest does. The top node is d.Node(). inherit passes a file to that program, takes ownership of it, and
// returns the name under which the program opens it.
func Blockdevs(ctx context.Context, d Disk, inherit func(*os.File) (string, error)) ([]string, error) {
	var out []string
	parts := nodes(d)
	if d.Format != storage.QCOW2 && !isRemote(d.Path) {
		// A guest device locks a raw image against other writers, but an export does not. This filter only takes that
		// lock.
		parts[len(parts)-1].Argument.set("file", Argument{
			{"driver", "blkdebug"}, {"image", d.node("file")}, {"unshare-child-perms", []string{"write"}},
		})
	}
	for _, part := range parts {
		text, err := fileAccess{0, inherit, inherit}.nodes(ctx, []byte(asJSON(part.Argument)), false)
		if err != nil {
			return nil, err
		}
		out = append(out, text)
	}
	return out, nil
}

// RegularFile reports whether the image is a regular file on this node, rather than a device or a remote image.
func (d Disk) RegularFile() bool { return !isRemote(d.Path) && fileDriver(d) == "file" }
