package storage

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Import images are untrusted, and may be crafted to read this node's files: a qcow2 image can name one other file that
// holds its data, and a vmdk image several. So the format is detected from the file's signature, never probed by
// qemu-img, and an image may only refer to extents in the same directory that are named after it.

// formatVMDK and formatVDI can be imported, in addition to the volume formats.
const (
	formatVMDK = "vmdk"
	formatVDI  = "vdi"
)

// image is the output of qemu-img info.
type image struct {
	Format      string `json:"format"`
	VirtualSize int64  `json:"virtual-size"`
	ActualSize  int64  `json:"actual-size"`
	Backing     string `json:"backing-filename"`
	Children    []struct {
		Name string `json:"name"` // "file" for the one with the image's own data
		Info struct {
			Name string `json:"filename"`
		} `json:"info"`
	} `json:"children"`
	Specific struct {
		Data struct {
			Extents []struct {
				Name string `json:"filename"`
			} `json:"extents"`
		} `json:"data"`
	} `json:"format-specific"`

	file string // what qemu-img opens: a path, or a JSON description of a part of a file
}

// Inspect verifies that an import image is complete, has a supported format, and has no data in other files. A file in
// an OVA is "/path/appliance.ova/disk.vmdk"; the archive's own path selects its only disk.
func Inspect(ctx context.Context, file string) (Source, error) { return inspect(ctx, file, true) }

// inspect implements Inspect. Unless checkTables is set, it skips `qemu-img check`, which is slow on a large image.
func inspect(ctx context.Context, file string, checkTables bool) (Source, error) {
	if !filepath.IsAbs(file) {
		return Source{}, model.Invalidf("import-from", "%q is not an absolute path", file)
	}
	path, name := SplitArchive(file)
	f, size, err := openDisk(ctx, path)
	if err != nil {
		return Source{}, err
	}
	defer f.Close()
	img, data, at := image{file: path}, io.NewSectionReader(f, 0, size), int64(0)
	archive := isArchive(path)
	if archive {
		disk, err := diskInArchive(f, path, strings.TrimPrefix(name, "/"))
		if err != nil {
			return Source{}, err
		}
		data, at, file = io.NewSectionReader(f, disk.offset, disk.size), disk.offset, path+"/"+disk.name
	}
	if img.Format, err = formatOf(file, data); err != nil {
		return Source{}, err
	}
	switch img.Format {
	case string(Raw):
		err = checkRaw(file, data)
	case formatVHD:
		err = checkVHD(file, data)
	case formatVMDK:
		err = checkExtents(file, data, archive)
	case string(QCOW2):
		err = checkSelfContained(file, data)
	}
	if err != nil {
		return Source{}, err
	}
	if archive || img.Format == formatVHD {
		if img.file, err = partOfFile(path, at, data.Size(), img.Format); err != nil {
			return Source{}, err
		}
	}
	if err := img.read(ctx, file); err != nil {
		return Source{}, err
	}
	src := Source{
		File: img.file, Format: Format(img.Format), Size: img.VirtualSize, Used: img.ActualSize, Files: []string{path},
	}
	if img.Format == formatVMDK { // its extents may be separate files in the same directory
		src.Files = append(src.Files, filepath.Dir(path))
	}
	if !checkTables {
		return src, nil
	}
	return src, img.checkComplete(ctx, file, data)
}

// QemuImg runs qemu-img with [Run], and reports a missing installation with a remedy.
func QemuImg(ctx context.Context, out io.Writer, args ...string) error {
	return explainMissingQemuImg(Run(ctx, nil, out, append([]string{"qemu-img"}, args...)...))
}

func explainMissingQemuImg(err error) error {
	if errors.Is(err, exec.ErrNotFound) {
		return model.Errorf(ErrUnavailable, "qemu-img is not installed on this node: install qemu-utils")
	}
	return err
}

func qemuImgOutput(ctx context.Context, args ...string) ([]byte, error) {
	var out bytes.Buffer
	err := QemuImg(ctx, &out, args...)
	return out.Bytes(), err
}

// openDisk opens an image file or a block device, and returns its length.
func openDisk(ctx context.Context, path string) (*os.File, int64, error) {
	if info, err := os.Stat(path); err != nil || info.Mode().Type() != fs.ModeDevice {
		return openImage(path)
	}
	f, err := sys.OpenDisk(ctx, path, os.O_RDONLY)
	if err != nil {
		return nil, 0, model.Errorf(ErrUnavailable, "image %s: %v", path, err)
	}
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		f.Close()
		return nil, 0, model.Errorf(ErrUnavailable, "image %s: %v", path, err)
	}
	return f, size, nil
}

func openImage(path string) (*os.File, int64, error) {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, 0, model.Errorf(ErrNotFound, "image %s does not exist on this node", path)
	} else if err != nil {
		return nil, 0, model.Errorf(ErrUnavailable, "image %s: %v", path, err)
	}
	if !info.Mode().IsRegular() {
		return nil, 0, model.Invalidf("import-from", "%s is not a regular file", path)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, 0, model.Errorf(ErrUnavailable, "image %s: %v", path, err)
	}
	return f, info.Size(), nil
}

// partOfFile returns the qemu-img file name for an image embedded in a file.
func partOfFile(path string, at, size int64, format string) (string, error) {
	node := map[string]any{"driver": format, "file": map[string]any{ // tar pads each file to whole sectors
		"driver": "raw", "offset": at, "size": RoundUp(size, sectorSize),
		"file": map[string]any{"driver": "file", "filename": path},
	}}
	if format == formatVHD { // the size that QEMU derives from the geometry can be smaller, and would cut off data
		node["force_size_calc"] = "current_size"
	}
	where, err := json.Marshal(node)
	return "json:" + string(where), err
}

// signature identifies a file type by its magic bytes.
type signature struct {
	at          int
	magic       string
	format      string // "" if it cannot be imported
	description string // for other files: the type and a remedy
	// plausibleDisk is set if guests also write this type to whole disks.
	plausibleDisk bool
}

func signatures() []signature {
	const convert = ": convert it with `qemu-img convert -O qcow2` first"
	const extract = " archive: extract it and import the disk image that it contains"
	const page = "a web page: check that the download URL points to the image itself"
	return []signature{
		{magic: "QFI\xfb\x00\x00\x00\x01", description: "a qcow version 1 image" + convert},
		{magic: qcow2Magic, format: string(QCOW2)},
		{magic: "KDMV", format: formatVMDK},
		{magic: "COWD", format: formatVMDK},
		{magic: "# Disk DescriptorFile", format: formatVMDK},
		{at: 0x40, magic: "\x7f\x10\xda\xbe", format: formatVDI},
		{magic: "vhdxfile", format: formatVHDX},
		{magic: vhdMagic, format: formatVHD},
		{magic: "QED\x00", description: "a QED image" + convert},
		{magic: "WithoutFreeSpace", description: "a Parallels image" + convert},
		{magic: "WithouFreSpacExt", description: "a Parallels image" + convert},
		{
			magic:       "VMA\x00",
			description: "a Proxmox VE backup: unpack it there with `vma extract`, and import its raw images",
		},
		{at: 257, magic: "ustar", description: "a tar" + extract, plausibleDisk: true},
		{magic: "PK\x03\x04", description: "a zip" + extract},
		{magic: "7z\xbc\xaf\x27\x1c", description: "a 7z" + extract},
		{magic: "Rar!\x1a\x07", description: "a RAR" + extract},
		{magic: "\x1f\x8b\x08", description: "compressed: decompress it with gunzip first"},
		{magic: "BZh", description: "compressed: decompress it with bunzip2 first"},
		{magic: "\xfd7zXZ\x00", description: "compressed: decompress it with unxz first"},
		{magic: "\x28\xb5\x2f\xfd", description: "compressed: decompress it with unzstd first"},
		{magic: "\x04\x22\x4d\x18", description: "compressed: decompress it with unlz4 first"},
		{magic: "\x89LZO\x00", description: "compressed: decompress it with `lzop -d` first"},
		{
			magic: "<?xml", description: "an XML file, such as an OVF descriptor: import the accompanying disk " +
				"image, or the whole appliance with `sauh vm import`",
		},
		{magic: "<!DOCTYPE", description: page},
		{magic: "<!doctype", description: page},
		{magic: "<html", description: page},
	}
}

// detectSignature identifies a file by its content. An unrecognized file is a raw image.
func detectSignature(data *io.SectionReader) (signature, error) {
	head := make([]byte, sectorSize)
	if _, err := data.ReadAt(head, 0); err != nil && !errors.Is(err, io.EOF) {
		return signature{}, err
	}
	for _, b := range signatures() {
		if bytes.HasPrefix(head[b.at:], []byte(b.magic)) {
			return b, nil
		}
	}
	if isFixedVHD(data) {
		return signature{format: formatVHD}, nil
	}
	return signature{format: string(Raw)}, nil
}

// formatOf detects an image's format from its content. An image without a header is raw, unless its extension
// contradicts that.
func formatOf(file string, data *io.SectionReader) (string, error) {
	found, err := detectSignature(data)
	if err != nil {
		return "", model.Errorf(ErrUnavailable, "image %s: %v", file, err)
	}
	ext := strings.TrimPrefix(strings.ToLower(filepath.Ext(file)), ".")
	if found.plausibleDisk && (ext == string(Raw) || ext == "img" || strings.HasPrefix(file, "/dev/")) {
		return string(Raw), nil
	}
	if found.format == "" {
		return "", model.Invalidf("import-from", "%s is %s", file, found.description)
	}
	extsWithHeader := []string{string(QCOW2), formatVMDK, formatVDI, "vhd", "vhdx", "avhd", "avhdx", "ova"}
	if found.format == string(Raw) && slices.Contains(extsWithHeader, ext) && !hasExtension(file, "-flat.vmdk") {
		return "", model.Invalidf("import-from", "%s does not have a %s header: the file is truncated or corrupt, "+
			"or has the wrong extension", file, ext)
	}
	return found.format, nil
}

const sectorSize = 512

// checkRaw refuses an empty file and a text, such as a checksum list or a .vmx file. Any other file that ends within
// a sector is padded with zeroes.
func checkRaw(file string, data *io.SectionReader) error {
	head := make([]byte, min(data.Size(), sectorSize))
	if len(head) == 0 {
		return model.Invalidf("import-from", "%s is empty: copy it again", file)
	}
	if _, err := data.ReadAt(head, 0); err != nil {
		return model.Errorf(ErrUnavailable, "image %s: %v", file, err)
	}
	isData := func(r rune) bool { return r == unicode.ReplacementChar || unicode.IsControl(r) && !unicode.IsSpace(r) }
	if data.Size()%sectorSize != 0 && !bytes.ContainsFunc(head, isData) {
		return model.Invalidf("import-from", "%s is a text file, not a disk image", file)
	}
	return nil
}

// extent matches an extent in a vmdk descriptor: RW 16384 FLAT "web-flat.vmdk" 0. It matches every quoted string that
// is not a value (key = "value"), so that it misses nothing that QEMU finds: QEMU uses sscanf, which treats a newline
// like a space.
var extent = regexp.MustCompile(`([0-9]*)[\s\v]*([^=\s\v"]+)[\s\v]*"([^"\r\n]*)"[\s\v]*([0-9]*)`)

// maxDescriptor is how many bytes of a descriptor QEMU reads.
const maxDescriptor = 1 << 20

// checkExtents rejects a vmdk file that refers to anything but its own extents, before qemu-img opens them.
func checkExtents(file string, data *io.SectionReader, archive bool) error {
	head := make([]byte, 20)
	if _, err := data.ReadAt(head, 0); err != nil {
		return model.Invalidf("import-from", "%s is too short to be a vmdk image", file)
	}
	if !bytes.HasPrefix(head, []byte("#")) {
		if isDescriptorOnly(head) {
			return model.Invalidf("import-from",
				"%s is only a descriptor and contains no data: import the disk that it describes", file)
		}
		return nil
	}
	if archive {
		return model.Invalidf("import-from",
			"%s stores its data in other files in the archive: extract the archive and import the extracted disk", file)
	}
	text, err := io.ReadAll(io.NewSectionReader(data, 0, maxDescriptor))
	if err != nil {
		return model.Errorf(ErrUnavailable, "image %s: %v", file, err)
	}
	for _, m := range extent.FindAllSubmatch(text, -1) {
		if err := checkExtent(file, string(m[3]), string(m[1]), string(m[2]), string(m[4])); err != nil {
			return err
		}
	}
	return nil
}

// checkExtent checks one extent, which holds the given number of sectors starting at the sector offset.
func checkExtent(file, name, sectors, kind, offset string) error {
	if !isOwnExtent(file, name) {
		return externalFileError(file, name)
	}
	info, err := os.Lstat(filepath.Join(filepath.Dir(file), name))
	if err != nil || !info.Mode().IsRegular() {
		return model.Errorf(ErrNotFound,
			"%s stores its data in %s, which is missing: copy that file to the same directory", file, name)
	}
	if kind != "FLAT" && kind != "VMFS" { // other kinds record their own length
		return checkSparseExtent(file, name)
	}
	length, _ := strconv.ParseInt(sectors, 10, 64)
	from, _ := strconv.ParseInt(offset, 10, 64)
	if info.Size()/512 < from+length {
		return corruptImageError(file, fmt.Sprintf("%s has only %d of %d bytes", name, info.Size(), (from+length)*512))
	}
	return nil
}

// checkSparseExtent rejects an extent that is itself only a descriptor of further extents.
func checkSparseExtent(file, name string) error {
	f, err := os.Open(filepath.Join(filepath.Dir(file), name))
	if err != nil {
		return model.Errorf(ErrUnavailable, "image %s: %v", file, err)
	}
	defer f.Close()
	head := make([]byte, 20)
	if _, err := f.ReadAt(head, 0); err != nil || isDescriptorOnly(head) {
		return corruptImageError(file, name+" is only a descriptor and contains no data")
	}
	return nil
}

// isDescriptorOnly reports whether head starts a sparse vmdk file of capacity 0, which only holds a descriptor.
func isDescriptorOnly(head []byte) bool {
	return bytes.HasPrefix(head, []byte("KDMV")) && binary.LittleEndian.Uint64(head[12:]) == 0
}

// isOwnExtent reports whether name is in the same directory as a vmdk file and named after it: web-flat.vmdk and
// web-s001.vmdk belong to web.vmdk.
func isOwnExtent(file, name string) bool {
	stem := strings.TrimSuffix(filepath.Base(file), filepath.Ext(file))
	return !strings.ContainsAny(name, "/:") && strings.HasPrefix(name, stem+"-") && hasExtension(name, ".vmdk")
}

func externalFileError(file, other string) error {
	return model.Invalidf("import-from",
		"image %s refers to another file (%s): flatten it with `qemu-img convert` first", file, other)
}

func corruptImageError(file, why string) error {
	return model.Invalidf("import-from", "image %s is corrupt or incomplete: %s; copy it again", file, why)
}

// read fills i from qemu-img info, and rejects an image with data in other files.
func (i *image) read(ctx context.Context, file string) error {
	out, err := qemuImgOutput(ctx, "info", "--output=json", "-f", i.Format, i.file)
	var failed *ToolError
	switch {
	case errors.As(err, &failed) && failed.Locked():
		return model.Errorf(ErrInUse, "image %s is in use by another process: stop that process first", file)
	case errors.As(err, &failed) && i.Format == formatVHDX:
		return cmp.Or(explainVHDX(file, failed), corruptImageError(file, failed.Reason()))
	case errors.As(err, &failed):
		return corruptImageError(file, failed.Reason())
	case err != nil:
		return err
	}
	if err := json.Unmarshal(out, i); err != nil {
		return fmt.Errorf("parse qemu-img output for %s: %w", file, err)
	}
	if i.Backing != "" {
		return externalFileError(file, i.Backing)
	}
	for _, x := range i.Specific.Data.Extents {
		if !i.isItself(x.Name) &&
			(filepath.Dir(x.Name) != filepath.Dir(file) || !isOwnExtent(file, filepath.Base(x.Name))) {
			return externalFileError(file, x.Name)
		}
	}
	return nil
}

// isItself reports whether name is qemu-img's name for the file that contains the image.
func (i *image) isItself(name string) bool {
	for _, c := range i.Children {
		if c.Name == "file" && c.Info.Name == name {
			return true
		}
	}
	return false
}

// checkComplete rejects a truncated image, whose missing part qemu-img would read as zeroes.
func (i *image) checkComplete(ctx context.Context, file string, data *io.SectionReader) error {
	if i.Format == string(Raw) || i.Format == formatVHD { // qemu-img does not open a truncated VHD image
		return nil
	}
	if i.Format == formatVDI { // qemu-img checks only its block table
		if want := vdiLength(data); data.Size() < want {
			return corruptImageError(file, fmt.Sprintf("it has only %d of %d bytes", data.Size(), want))
		}
	}
	_, err := qemuImgOutput(ctx, "check", "-q", "-f", i.Format, i.file)
	if failed, ok := errors.AsType[*ToolError](err); ok && failed.Code != exitLeakedClusters {
		return corruptImageError(file, failed.Reason())
	} else if err != nil && failed == nil {
		return err
	}
	return nil
}

// exitLeakedClusters is the exit code of qemu-img check for an intact image with leaked clusters.
const exitLeakedClusters = 3

// vdiLength computes the required length of a vdi file from its data offset (at 0x158), block size (0x178) and block
// count (0x184).
func vdiLength(data io.ReaderAt) int64 {
	var h [0x188]byte
	if _, err := data.ReadAt(h[:], 0); err != nil {
		return int64(len(h))
	}
	at := func(offset int) int64 { return int64(binary.LittleEndian.Uint32(h[offset:])) }
	return at(0x158) + at(0x178)*at(0x184)
}
