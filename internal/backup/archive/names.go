package archive

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
)

const (
	namePrefix = "backup/"
	// timeLayout is in the node's time zone, as in Proxmox VE.
	timeLayout    = "2006_01_02-15_04_05"
	clusterFormat = "sauh-config"
)

var (
	formatPattern = regexp.MustCompile(`^(.+)\.(tgz|(?:vma|tar)(?:\.(?:zst|gz|lzo|bz2))?|dump)$`)
	guestPattern  = regexp.MustCompile(`^vzdump-(?:qemu|lxc|openvz)-([1-9][0-9]{2,8})-(.+)$`)
)

// name is the parsed file name of an archive.
type name struct {
	file string
	// stem is file without its extensions.
	stem   string
	format string
	typ    backup.Type
	vmid   model.VMID // 0 if the name has none
	time   time.Time  // zero if the archive has been renamed
}

// parseName accepts any plain file name with the extension of an archive, as Proxmox VE does.
func parseName(volume string) (n name, ok bool) {
	file, ok := strings.CutPrefix(volume, namePrefix)
	match := formatPattern.FindStringSubmatch(file)
	if !ok || match == nil || file[0] == '.' || !utf8.ValidString(file) ||
		strings.ContainsFunc(file, func(r rune) bool { return r == '/' || unicode.IsControl(r) }) {
		return name{}, false
	}
	n = name{file: file, stem: match[1], format: match[2], typ: backup.Container}
	if n.format == "dump" {
		stamp, ok := strings.CutPrefix(n.stem, clusterFormat+"-")
		n.typ, n.format, n.time = backup.Cluster, clusterFormat, parseTime(stamp)
		return n, ok
	}
	if n.isVMA() || strings.HasPrefix(file, "vzdump-qemu-") {
		n.typ = backup.VM
	}
	if guest := guestPattern.FindStringSubmatch(n.stem); guest != nil {
		id, _ := strconv.Atoi(guest[1]) // at most nine digits
		n.vmid, n.time = model.VMID(id), parseTime(guest[2])
	}
	return n, true
}

func (n name) isVMA() bool { return strings.HasPrefix(n.format, "vma") }

// parseTime parses the timestamp in an archive's name. It returns the zero time if that is invalid.
func parseTime(stamp string) time.Time {
	t, err := time.ParseInLocation(timeLayout, stamp, time.Local)
	if err != nil || len(stamp) != len(timeLayout) { // the layout also accepts fractions of a second
		return time.Time{}
	}
	return t
}

// FileNames returns the names that a new archive and its log get in their directory.
func FileNames(m backup.Manifest, compression string) (archive, log string, err error) {
	n, err := newName(m, compression)
	return n.file, n.stem + logSuffix, err
}

// newName returns the name of a new backup.
func newName(m backup.Manifest, compression string) (name, error) {
	extension, ok := map[string]string{"": "", zstd: ".zst", gzip: ".gz", lzo: ".lzo"}[compression]
	if !ok {
		return name{}, model.Invalidf("compress", "unknown compression %q; use zstd, gzip or lzo", compression)
	}
	stamp := m.Time.Local().Format(timeLayout)
	var file string
	switch m.Type {
	case backup.VM:
		file = fmt.Sprintf("vzdump-qemu-%d-%s.vma%s", m.VMID, stamp, extension)
	case backup.Container:
		file = fmt.Sprintf("vzdump-lxc-%d-%s.tar%s", m.VMID, stamp, extension)
	case backup.Cluster:
		file = fmt.Sprintf("%s-%s.dump", clusterFormat, stamp)
	}
	n, ok := parseName(namePrefix + file)
	if !ok || n.time.IsZero() || m.Time.IsZero() {
		return name{}, model.Errorf(model.ErrInvalid, "a backup of type %q, guest %d and time %v has no valid name",
			m.Type, m.VMID, m.Time)
	}
	return n, nil
}
