package nfs

import (
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// options are what Config.Options come to.
type options struct {
	versions   []string // to try, the best first
	port       string
	attributes int // unix.MOUNT_ATTR_… of the mount
	rest       []sys.FileSystemOption
}

// defaultPort is that of NFS 4, RFC 7530, 3.1.
const defaultPort = "2049"

// defaults go before what the configuration has, and the kernel takes the last of each. hard: a call waits for the server for ever, and a guest
// stands still instead of losing a write. actimeo=0: what another node made, enlarged or deleted is seen at once; guests' own reads and writes ask for no attributes.
func defaults() []sys.FileSystemOption {
	return []sys.FileSystemOption{{Key: "hard"}, {Key: "actimeo", Value: "0"}}
}

// parseOptions sorts the options of `mount -o`: some are for the mount program alone, which is not used here.
func parseOptions(text string) (options, error) {
	o := options{versions: []string{"4.2", "4.1", "4.0"}, port: defaultPort, attributes: unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV, rest: defaults()}
	for word := range strings.SplitSeq(text, ",") {
		word = strings.TrimSpace(word)
		key, value, _ := strings.Cut(word, "=")
		switch {
		case word == "" || strings.HasPrefix(key, "x-") || slices.Contains(forMountProgram(), key):
		case key == "soft" || key == "softerr":
			return o, model.Invalidf("options", "%s is not allowed: the kernel would discard guest writes during a server outage; remove the option", key)
		case key == "vers" || key == "nfsvers" || key == "minorversion":
			if err := o.setVersion(key, value); err != nil {
				return o, err
			}
		case key == "noexec":
			o.attributes |= unix.MOUNT_ATTR_NOEXEC
		case key == "noatime":
			o.attributes |= unix.MOUNT_ATTR_NOATIME
		case key == "nodiratime":
			o.attributes |= unix.MOUNT_ATTR_NODIRATIME
		case key == "port":
			o.port = value
			o.rest = append(o.rest, sys.FileSystemOption{Key: key, Value: value})
		default:
			o.rest = append(o.rest, sys.FileSystemOption{Key: key, Value: value})
		}
	}
	return o, nil
}

// forMountProgram are those that mean nothing to the kernel, and those that are so anyhow.
func forMountProgram() []string {
	return []string{
		"defaults", "auto", "noauto", "user", "nouser", "users", "owner", "group", "_netdev", "nofail", "comment", "bg", "fg", "retry",
		"exec", "suid", "nosuid", "dev", "nodev", "atime", "diratime", "relatime", "hard",
	}
}

func (o *options) setVersion(key, value string) error {
	if key == "minorversion" {
		value = "4." + value
	}
	switch value {
	case "4": // the best that both know, as the mount program takes it
	case "4.0", "4.1", "4.2":
		o.versions = []string{value}
	default:
		return model.Invalidf("options", "%s=%s is not supported: image locking requires NFSv4; use vers=4.2 or omit the option, and enable NFSv4 on the server", key, value)
	}
	return nil
}
