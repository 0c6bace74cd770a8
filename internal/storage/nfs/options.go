package nfs

import (
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// options is the parsed form of Config.Options.
type options struct {
	versions   []string // to try, newest first
	port       string
	attributes int // unix.MOUNT_ATTR_… of the mount
	rest       []sys.FileSystemOption
}

// defaultPort is that of NFS 4, RFC 7530, 3.1.
const defaultPort = "2049"

// defaults precede the configured options, and the kernel uses the last value of each. With hard, a call waits for the
// server forever, so a guest stalls instead of losing a write. With actimeo=0, files that another node created,
// enlarged or deleted are seen immediately; guests' own reads and writes request no attributes.
func defaults() []sys.FileSystemOption {
	return []sys.FileSystemOption{{Key: "hard"}, {Key: "actimeo", Value: "0"}}
}

// parseOptions parses the options of `mount -o`. It drops those meant for the mount program, which is not used here.
func parseOptions(text string) (options, error) {
	o := options{
		versions: []string{"4.2", "4.1", "4.0"}, port: defaultPort,
		attributes: unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV, rest: defaults(),
	}
	for word := range strings.SplitSeq(text, ",") {
		word = strings.TrimSpace(word)
		key, value, _ := strings.Cut(word, "=")
		switch {
		case word == "" || strings.HasPrefix(key, "x-") || slices.Contains(ignoredOptions(), key):
		case key == "soft" || key == "softerr":
			return o, model.Invalidf("options",
				"%s is not allowed: the kernel would discard guest writes during a server outage; remove the option",
				key)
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

// ignoredOptions lists the options that the kernel does not know, or that are always set or overridden.
func ignoredOptions() []string {
	return []string{
		"defaults", "auto", "noauto", "user", "nouser", "users", "owner", "group", "_netdev", "nofail", "comment", "bg",
		"fg", "retry",
		"exec", "suid", "nosuid", "dev", "nodev", "atime", "diratime", "relatime", "hard",
	}
}

func (o *options) setVersion(key, value string) error {
	if key == "minorversion" {
		value = "4." + value
	}
	switch value {
	case "4": // negotiate the newest minor version, as the mount program does
	case "4.0", "4.1", "4.2":
		o.versions = []string{value}
	default:
		return model.Invalidf("options", "%s=%s is not supported: image locking requires NFSv4; use vers=4.2 or omit "+
			"the option, and enable NFSv4 on the server", key, value)
	}
	return nil
}
