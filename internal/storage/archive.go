package storage

import (
	"archive/tar"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// member is a regular file in an OVA, which is a tar archive. It is read in place and never extracted.
type member struct {
	name         string
	offset, size int64 // bytes
	sparse       bool  // stored without its holes, so it cannot be read in place
}

// maxMembers bounds the work on an archive. An appliance has a descriptor, a few disks and perhaps translations.
const maxMembers = 1000

// listArchive lists the regular files of an OVA. Links are left out.
func listArchive(f *os.File, path string) ([]member, error) {
	var members []member
	r := tar.NewReader(f)
	for range maxMembers + 1 {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return members, nil
		} else if err != nil && len(members) == 0 {
			return nil, model.Invalidf("import-from", "%s is not an OVA, which is an uncompressed tar archive; "+
				"decompress it if `file` reports a compressed file", path)
		} else if err != nil {
			return nil, corruptImageError(path, err.Error())
		}
		if h.Typeflag != tar.TypeReg && h.Typeflag != tar.TypeGNUSparse {
			continue
		}
		m := member{name: strings.TrimPrefix(h.Name, "./"), size: h.Size, sparse: h.Typeflag == tar.TypeGNUSparse}
		for key := range h.PAXRecords {
			m.sparse = m.sparse || strings.HasPrefix(key, "GNU.sparse.")
		}
		if m.offset, err = f.Seek(0, io.SeekCurrent); err != nil {
			return nil, model.Errorf(ErrUnavailable, "image %s: %v", path, err)
		}
		members = append(members, m)
	}
	return nil, model.Invalidf("import-from", "%s contains more than %d files, so it is not an appliance",
		path, maxMembers)
}

// diskInArchive finds a disk in an OVA. The name "" selects its only vmdk file.
func diskInArchive(f *os.File, path, name string) (member, error) {
	members, err := listArchive(f, path)
	if err != nil {
		return member{}, err
	}
	name = strings.TrimPrefix(name, "./")
	if plain := UnescapeImport(name); slices.ContainsFunc(members, func(m member) bool { return m.name == plain }) {
		name = plain
	}
	members = slices.DeleteFunc(members, func(m member) bool {
		return name != "" && m.name != name || name == "" && !strings.EqualFold(filepath.Ext(m.name), "."+formatVMDK)
	})
	switch {
	case len(members) == 1 && members[0].sparse:
		return member{}, model.Invalidf("import-from", "%s stores %s as a sparse file: extract the archive and "+
			"import the extracted files", path, members[0].name)
	case len(members) == 1:
		return members[0], nil
	case len(members) == 0 && name != "":
		return member{}, model.Errorf(ErrNotFound, "%s does not contain a file named %s", path, UnescapeImport(name))
	case len(members) == 0:
		return member{}, model.Invalidf("import-from", "%s does not contain a vmdk disk", path)
	case name != "":
		return member{}, corruptImageError(path, "it contains several files named "+name)
	}
	var disks []string
	for _, m := range members {
		disks = append(disks, m.name)
	}
	return member{}, model.Invalidf("import-from", "%s contains several disks (%s): import them one at a time, "+
		"for example as %s/%s, or import the whole appliance with `sauh vm import`",
		path, strings.Join(disks, ", "), path, EscapeImport(disks[0]))
}
