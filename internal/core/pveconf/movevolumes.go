package pveconf

import (
	"cmp"
	"regexp"
	"strings"
)

var (
	// volumeLine is a line of a guest's file that can name a volume.
	volumeLine = regexp.MustCompile(
		`(?m)^(?:(?:scsi|virtio|ide|sata|efidisk|tpmstate|unused|mp)\d+|vmstate|rootfs):.*$`,
	)
	// volumeOption matches an option that names a volume. Its groups are the prefix, the storage and the volume name.
	volumeOption = regexp.MustCompile(`^([ \t]*(?:file=|volume=)?)([A-Za-z][A-Za-z0-9_.-]*):(.*\S)`)
)

// RenameVolumes changes volumes that a guest's file names, snapshots included, by a map from old ids to new.
func RenameVolumes(file []byte, volumes map[string]string) []byte {
	return editVolumes(file, func(on, name string) string {
		return cmp.Or(volumes[on+":"+name], on+":"+name)
	})
}

// editVolumes replaces each volume with the result of to.
func editVolumes(file []byte, to func(storage, name string) string) []byte {
	return volumeLine.ReplaceAllFunc(file, func(line []byte) []byte {
		key, value, _ := strings.Cut(string(line), ":")
		options := strings.Split(value, ",")
		for i, option := range options {
			if m := volumeOption.FindStringSubmatch(option); m != nil {
				options[i] = m[1] + to(m[2], m[3]) + option[len(m[0]):]
			}
		}
		return []byte(key + ":" + strings.Join(options, ","))
	})
}
