package vzdump

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// ownMark distinguishes Sauh's backups of VMs from Proxmox VE's, whose defaults differ. Proxmox VE drops the line on
// restore.
const ownMark = "#vzdump#origin:sauh"

var mapLine = regexp.MustCompile(`^#qmdump#map:([^\s:]+):([^\s:]+):([^\s:]*):([^\s:]*):$`)

// Saved is the configuration in a guest's backup.
type Saved struct {
	// Config has no snapshots, pending changes, lock or unused volumes.
	Config *pveconf.Guest
	// Disks are the disks of a VM whose data is in the backup.
	Disks []SavedDisk
	// Foreign reports a VM that Proxmox VE has backed up.
	Foreign bool
	// Dropped are the options that this version does not know.
	Dropped []pveconf.Loss
}

// Missing lists the disks and mount points whose data is not in the backup. A container's backup has a mount point
// only if its saved line has backup=1; see [SavedConfig].
func (s Saved) Missing() (missing []pveconf.BackupDisk) {
	for _, d := range s.Config.BackupCandidates() {
		if d.Implicit {
			d.Excluded = "it had no backup=1, which Proxmox VE and Sauh up to 0.2.0 require"
		}
		if d.Excluded != "" {
			missing = append(missing, d)
		}
	}
	return missing
}

// SavedDisk says where a VM's disk was. Storage and Format may be "".
type SavedDisk struct{ Key, Device, Storage, Format string }

// SavedConfig returns the configuration file for a guest's backup. formats has the image format of each of a VM's
// disks by configuration key; a disk that it lacks has the format that its line or its volume's name gives.
//
// Each mount point that the backup contains gets backup=1, by which every release and Proxmox VE know that it has data.
func SavedConfig(conf *pveconf.Guest, formats map[string]string) []byte {
	saved := current(conf)
	for _, d := range saved.BackupDisks() {
		if d.Implicit {
			value, _ := saved.Get(d.Key)
			_ = saved.Set(d.Key, strings.TrimRight(value, ",")+",backup=1") // the line stays valid
		}
	}
	var b strings.Builder
	for line := range strings.Lines(string(saved.Bytes())) {
		if isHint(line) { // a description that looks like one
			line = "#" + strings.Replace(line[1:], "#", "%23", 1)
		}
		b.WriteString(line)
	}
	if conf.Kind() == model.CT {
		return []byte(b.String())
	}
	b.WriteString(ownMark + "\n")
	for _, d := range conf.BackupDisks() {
		storage, _, isVolume := strings.Cut(d.Volume, ":")
		if !isVolume || strings.HasPrefix(d.Volume, "/") {
			storage = ""
		}
		format := formats[d.Key]
		switch {
		case format != "":
		case d.Format == "qcow2" || strings.HasSuffix(d.Volume, ".qcow2"):
			format = "qcow2"
		default:
			format = "raw"
		}
		fmt.Fprintf(&b, "#qmdump#map:%s:%s:%s:%s:\n", d.Key, d.Device, storage, format)
	}
	return []byte(b.String())
}

// ParseSavedConfig reads the configuration file of a backup. It skips the lines of the keys in skip, so that a value
// that is invalid here can be overridden.
func ParseSavedConfig(kind model.GuestKind, file []byte, skip ...string) (Saved, error) {
	saved := Saved{Foreign: kind == model.VM}
	var text []byte
	for line := range strings.Lines(strings.TrimPrefix(string(file), "\ufeff")) {
		trimmed := strings.TrimSpace(line)
		if strings.HasPrefix(trimmed, "[") { // snapshots and pending changes
			break
		}
		if key, _, _ := strings.Cut(trimmed, ":"); isHint(trimmed) || slices.Contains(skip, key) {
			line = "\n" // errors keep their line numbers
		}
		text = append(text, line...)
	}
	for line := range strings.Lines(string(file)) { // older archives have these after the sections
		line = strings.TrimSpace(line)
		if m := mapLine.FindStringSubmatch(line); m != nil {
			saved.Disks = append(saved.Disks, SavedDisk{Key: m[1], Device: m[2], Storage: m[3], Format: m[4]})
		}
		saved.Foreign = saved.Foreign && line != ownMark
	}
	keys := pveconf.KeysOf(kind)
	text, saved.Dropped = keys.DropUnknownOptions(text)
	conf, err := pveconf.ParseKind(kind, text)
	if err != nil {
		return Saved{}, err
	}
	saved.Config = current(conf)
	for _, key := range saved.Config.Keys() {
		if !keys.Known(key) && key != "meta" {
			saved.Config.Delete(key)
			saved.Dropped = append(saved.Dropped, pveconf.Loss{What: key, Why: "unknown option"})
		}
	}
	return saved, nil
}

func isHint(line string) bool {
	return strings.HasPrefix(line, "#qmdump#") || strings.HasPrefix(line, "#vzdump#")
}

// current returns a guest's settings without snapshots and without the state of operations in progress.
func current(conf *pveconf.Guest) *pveconf.Guest {
	out := conf.ConfigForClone()
	for _, key := range []string{"description", "template"} {
		if value, ok := conf.Get(key); ok {
			_ = out.Set(key, value) // only a description over the limit is refused, and left out
		}
	}
	return out
}
