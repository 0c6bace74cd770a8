package storage

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/ovf"
	"sauh.dev/sauh/internal/core/units"
)

// IsAppliance reports whether a path or a volume ID names an OVA archive or an OVF descriptor.
func IsAppliance(name string) bool { return isArchive(name) || hasExtension(name, ".ovf") }

func isArchive(name string) bool { return hasExtension(name, ".ova") }

// ApplianceDisk returns the value of import-from for a disk image of an appliance. appliance is a path or a volume
// ID, and so is the result.
func ApplianceDisk(appliance, file string) string {
	if isArchive(appliance) {
		return EscapeImport(appliance + "/" + file)
	}
	return EscapeImport(siblingPath(appliance, file))
}

func siblingPath(descriptor, file string) string {
	return descriptor[:strings.LastIndex(descriptor, "/")+1] + file
}

// EscapeImport encodes the characters that are common in the names of exported disks, but that import-from
// cannot contain.
func EscapeImport(name string) string {
	return strings.NewReplacer(" ", "%20", ",", "%2C", "%", "%25").Replace(name)
}

// UnescapeImport decodes a value of import-from, or a part of one. It never produces a slash.
func UnescapeImport(name string) string {
	return strings.NewReplacer("%20", " ", "%2C", ",", "%25", "%").Replace(name)
}

// ReadAppliance reads the OVA or OVF file at an absolute path. Each disk image in the result exists in the archive or
// beside the descriptor and depends on no other image, and Size is its virtual size. Whether its data is complete is
// checked when it is imported. Errors are model.ErrInvalid, ErrNotFound, ErrInUse and ErrUnavailable.
func ReadAppliance(ctx context.Context, path string) (*ovf.Machine, error) {
	m, err := readAppliance(ctx, path)
	// the error names the option import-from, which the caller did not use
	if invalid := new(model.InvalidError); errors.As(err, &invalid) {
		return nil, model.Errorf(model.ErrInvalid, "%s", invalid.Msg)
	}
	return m, err
}

func readAppliance(ctx context.Context, path string) (*ovf.Machine, error) {
	descriptor, err := readDescriptor(path)
	if err != nil {
		return nil, err
	}
	m, err := ovf.Parse(descriptor)
	if err != nil {
		return nil, model.Errorf(model.ErrInvalid, "%s: %v", filepath.Base(path), err)
	}
	for i, disk := range m.Disks {
		if disk.File == "" {
			continue
		}
		found, err := findDisk(ctx, path, disk)
		if disk.Compressed && (errors.Is(err, ErrNotFound) || errors.Is(err, model.ErrInvalid)) {
			return nil, model.Errorf(model.ErrInvalid, "%v; the appliance's disks are compressed: "+
				"extract an OVA with tar, decompress the disks with gunzip, and import the OVF file with the disks "+
				"beside it", err)
		} else if err != nil {
			return nil, err
		}
		if disk.Size > found.Size+units.MiB { // exporters round the capacity
			m.Warn(ovf.WarnDiskSize, disk.Key, units.FormatBytes(disk.Size))
		}
		m.Disks[i] = found
	}
	return m, nil
}

// readDescriptor returns at most one byte more than ovf.Parse accepts.
func readDescriptor(path string) ([]byte, error) {
	f, size, err := openImage(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	descriptor := member{size: size}
	if isArchive(path) {
		if descriptor, err = descriptorInArchive(f, path); err != nil {
			return nil, err
		}
	}
	text, err := io.ReadAll(io.NewSectionReader(f, descriptor.offset, min(descriptor.size, ovf.MaxSize+1)))
	if err != nil {
		return nil, model.Errorf(ErrUnavailable, "read %s: %v", path, err)
	}
	return text, nil
}

func descriptorInArchive(f *os.File, path string) (member, error) {
	members, err := listArchive(f, path)
	if err != nil {
		return member{}, err
	}
	i := slices.IndexFunc(members, func(m member) bool {
		// macOS adds a hidden ._NAME for each file.
		return strings.EqualFold(filepath.Ext(m.name), ".ovf") && m.name[0] != '.' && !strings.Contains(m.name, "/")
	})
	if i < 0 {
		return member{}, model.Errorf(model.ErrInvalid, "%s has no OVF descriptor at its top level: "+
			"extract it with tar, and import the OVF file or the disk images", filepath.Base(path))
	}
	return members[i], nil
}

// findDisk completes a disk with the actual name and size of its image.
func findDisk(ctx context.Context, appliance string, disk ovf.Disk) (ovf.Disk, error) {
	file := appliance + "/" + EscapeImport(disk.File)
	if !isArchive(appliance) {
		var err error
		if disk.File, err = findSiblingFile(appliance, disk.File); err != nil {
			return disk, err
		}
		file = siblingPath(appliance, disk.File)
	}
	src, err := inspect(ctx, file, false)
	disk.Size = src.Size
	return disk, err
}

// specialRuns matches what the web UI replaces in the name of an uploaded file.
var specialRuns = regexp.MustCompile(`[^a-zA-Z0-9._+-]+`)

// findSiblingFile finds a disk image in the directory of a descriptor: under its own name, or else under the name that
// it gets in an upload, with "_" in place of spaces and other characters.
func findSiblingFile(descriptor, name string) (string, error) {
	replaced := specialRuns.ReplaceAllString(name, "_")
	uploaded := strings.TrimLeft(strings.ReplaceAll(replaced, "_.", "."), "._+-")
	for _, candidate := range []string{name, UploadName(name), replaced, uploaded} {
		info, err := os.Lstat(siblingPath(descriptor, candidate))
		switch {
		case errors.Is(err, fs.ErrNotExist):
			continue
		case err != nil:
			return "", model.Errorf(ErrUnavailable, "image %s: %v", name, err)
		case !info.Mode().IsRegular() || IsAppliance(candidate): // a link could lead out of the directory
			return "", model.Errorf(model.ErrInvalid, "%s refers to %s, which is not a regular disk image file",
				filepath.Base(descriptor), name)
		}
		return candidate, nil
	}
	return "", model.Errorf(ErrNotFound, "%s needs the disk image %s, which is missing: upload or copy it to the same "+
		"place as %s", filepath.Base(descriptor), uploaded, filepath.Base(descriptor))
}
