// Package pveimport translates the guests of a Proxmox VE cluster for an import: it maps their references to storages,
// finds collisions between them, and names the cluster-wide settings that stay behind.
//
// It does not decide whether a guest can start; the node that receives the guest does. Start reading with [Mapping].
package pveimport

import (
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
)

// Kind says what a guest uses a volume for.
type Kind int

// The kinds of references.
const (
	Disk      Kind = iota // also the EFI disk, the TPM state and a container's volumes
	Unused                // a detached disk
	Medium                // in a CD-ROM drive
	CloudInit             // regenerated at every start
	Memory                // saved by a snapshot or by hibernation
	Snippet               // a hook script or cloud-init data
	Bind                  // a directory of the node that a container mounts
	Storage               // a storage by itself: Volume is its name
)

// Reference is one place where a guest's configuration names a volume, a path of the node or a storage.
type Reference struct {
	Section string // "" for the current configuration
	Key     string
	Kind    Kind
	Volume  string
}

// Place names the reference for users, such as "scsi0" or "[before-upgrade] scsi0".
func (r Reference) Place() string {
	if r.Section == "" {
		return r.Key
	}
	return "[" + r.Section + "] " + r.Key
}

// InSnapshot reports whether only a rollback makes use of the reference.
func (r Reference) InSnapshot() bool {
	return r.Section != "" && !strings.EqualFold(r.Section, "PENDING")
}

var (
	sectionLine = regexp.MustCompile(`^\[([^\]]*)\]\s*$`)
	driveKey    = regexp.MustCompile(`^((scsi|virtio|ide|sata|efidisk|tpmstate|unused|mp)\d+|cdrom|rootfs)$`)
	// driveVolume matches the option of a drive that names its volume, in any position.
	driveVolume = regexp.MustCompile(`^(file=|volume=)?((?:[A-Za-z][\w.-]*:|/).*)$`)
)

// References lists the references in a guest's file, including its pending changes and snapshots.
func References(file []byte) (all []Reference) {
	Rewrite(file, func(r Reference) string {
		all = append(all, r)
		return r.Volume
	})
	return all
}

// Rewrite replaces each reference by what to returns. "" removes it, which leaves a CD-ROM drive empty. The file need
// not be valid.
func Rewrite(file []byte, to func(Reference) string) []byte {
	var out []byte
	section := ""
	for line := range strings.Lines(string(file)) {
		if m := sectionLine.FindStringSubmatch(line); m != nil {
			section = m[1]
		}
		key, value, _ := strings.Cut(line, ":")
		value = strings.TrimSpace(value)
		next := value
		if value != "" && !strings.HasPrefix(section, "special:") { // Proxmox VE's own records
			next = rewriteValue(Reference{Section: section, Key: pveconf.Canonical(key)}, value, to)
		}
		switch next {
		case value:
			out = append(out, line...)
		case "":
		default:
			out = append(out, key+": "+next+"\n"...)
		}
	}
	return out
}

func rewriteValue(r Reference, value string, to func(Reference) string) string {
	if kind, whole := map[string]Kind{
		"vmstate": Memory, "hookscript": Snippet, "vmstatestorage": Storage,
	}[r.Key]; whole {
		r.Kind, r.Volume = kind, value
		return to(r)
	}
	if driveKey.MatchString(r.Key) {
		return rewriteDrive(r, strings.Split(value, ","), to)
	}
	if r.Key != "cicustom" {
		return value
	}
	var kept []string
	for option := range strings.SplitSeq(value, ",") {
		name, volume, _ := strings.Cut(option, "=")
		if r.Kind, r.Volume = Snippet, volume; volume == "" {
			kept = append(kept, option)
		} else if volume = to(r); volume != "" {
			kept = append(kept, name+"="+volume)
		}
	}
	return strings.Join(kept, ",")
}

func rewriteDrive(r Reference, options []string, to func(Reference) string) string {
	for i, option := range options {
		m := driveVolume.FindStringSubmatch(option)
		if m == nil {
			continue
		}
		switch r.Volume = m[2]; {
		case strings.HasPrefix(r.Key, "unused"):
			r.Kind = Unused
		case pveconf.IsMountKey(r.Key) && strings.HasPrefix(r.Volume, "/"):
			r.Kind = Bind
		case pveconf.IsCloudInit(strings.TrimSuffix(r.Volume, ".vmdk")):
			r.Kind = CloudInit
		case slices.Contains(options, "media=cdrom"):
			r.Kind = Medium
		}
		switch next := to(r); {
		case next == "" && r.Kind == Medium:
			return "none,media=cdrom"
		case next == "":
			return ""
		case next != r.Volume: // the new name determines the format, which may have changed
			options[i] = m[1] + next
			options = slices.DeleteFunc(options, func(o string) bool {
				return strings.HasPrefix(o, "format=") && !strings.HasPrefix(next, "/")
			})
		}
		break
	}
	return strings.Join(options, ",")
}
