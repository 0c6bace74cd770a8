package archive

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"strings"
	"syscall"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// The companion files that are stored beside an archive. All but the record are the same as in Proxmox VE.
const (
	notesSuffix     = ".notes"
	protectedSuffix = ".protected"
	recordSuffix    = ".sauh"
	logSuffix       = ".log" // replaces the archive's extensions

	// maxCompanion bounds what a listing holds in memory for each archive.
	maxCompanion = 64 << 10
)

// record is the content of the recordSuffix file: the metadata that Proxmox VE does not keep.
type record struct {
	// Checksum is nil for an archive that Sauh has not written.
	Checksum     *checksum            `json:"checksum,omitempty"`
	Verification *backup.Verification `json:"verification,omitempty"`
	// VerifiedSize is the size of the archive when it was verified. Verification is ignored if the size has changed.
	VerifiedSize int64  `json:"verified-size,omitempty"`
	Identity     string `json:"identity,omitempty"`
}

// checksum covers the archive's file. It detects damage, not forgery.
type checksum struct {
	Size   int64  `json:"size"`
	CRC32C uint32 `json:"crc32c"`
}

func (d *directory) describe(a entry) (backup.Info, error) {
	notes, notesErr := d.readCompanion(a.file + notesSuffix)
	protected, protectedErr := d.exists(a.file + protectedSuffix)
	r, recordErr := d.readRecord(a.name)
	info := backup.Info{
		Name: namePrefix + a.file, Type: a.typ, VMID: a.vmid, Time: a.time, Format: a.format, Size: a.size,
		Notes: strings.ToValidUTF8(string(notes), "\uFFFD"), Protected: protected, Identity: r.Identity,
	}
	if r.VerifiedSize == a.size {
		info.Verification = r.Verification
	}
	return info, errors.Join(notesErr, protectedErr, recordErr)
}

// readCompanion returns nil unless there is a regular file that this node may read. It does not follow a symbolic link,
// through which the owner of a file server could read the node's files.
func (d *directory) readCompanion(file string) ([]byte, error) {
	f, err := os.OpenFile(d.join(file), os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if isAbsent(err) || errors.Is(err, os.ErrPermission) || errors.Is(err, syscall.ENXIO) {
		return nil, nil
	} else if err != nil {
		return nil, d.explain(err)
	}
	defer f.Close()
	if stat, err := f.Stat(); err != nil || !stat.Mode().IsRegular() {
		return nil, d.explain(err)
	}
	data, err := io.ReadAll(io.LimitReader(f, maxCompanion))
	return data, d.explain(err)
}

// readRecord treats a damaged record as a missing one, so that it does not make its archive unusable.
func (d *directory) readRecord(n name) (record, error) {
	var r record
	data, err := d.readCompanion(n.file + recordSuffix)
	if err != nil || json.Unmarshal(data, &r) != nil {
		return record{}, err
	}
	return r, nil
}

func (d *directory) writeRecord(n name, r record) error {
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return d.writeCompanion(n.file+recordSuffix, append(data, '\n'))
}

func (d *directory) writeCompanion(file string, data []byte) error {
	return d.explain(sys.WritePublicFile(d.join(file), data))
}

func (d *directory) removeCompanions(n name) error {
	return errors.Join(d.remove(n.file+notesSuffix), d.remove(n.file+protectedSuffix), d.remove(n.stem+logSuffix),
		d.remove(n.file+recordSuffix))
}

func (d *directory) Annotate(_ context.Context, volume string, change backup.Annotation) error {
	if n, ok := parseName(volume); ok && change.Log != nil {
		return d.writeCompanion(n.stem+logSuffix, []byte(*change.Log))
	}
	a, err := d.find(volume)
	if err != nil {
		return err
	}
	if change.Notes != nil {
		if err := checkNotes(*change.Notes); err != nil {
			return err
		}
		if err := d.setCompanion(a.file+notesSuffix, *change.Notes != "", *change.Notes); err != nil {
			return err
		}
	}
	if change.Protected != nil {
		if err := d.setCompanion(a.file+protectedSuffix, *change.Protected, ""); err != nil {
			return err
		}
	}
	if change.Verification == nil && change.Identity == nil {
		return nil
	}
	r, err := d.readRecord(a.name)
	if err != nil {
		return err
	}
	if change.Verification != nil {
		r.Verification, r.VerifiedSize = change.Verification, a.size
	}
	if change.Identity != nil {
		r.Identity = *change.Identity
	}
	return d.writeRecord(a.name, r)
}

func checkNotes(notes string) error {
	if len(notes) > maxCompanion {
		return model.Invalidf("notes", "must not be longer than %d bytes", maxCompanion)
	}
	return nil
}

// setCompanion writes or removes a file.
func (d *directory) setCompanion(file string, present bool, content string) error {
	if present {
		return d.writeCompanion(file, []byte(content))
	}
	if err := d.remove(file); err != nil {
		return err
	}
	return d.sync()
}
