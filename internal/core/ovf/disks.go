package ovf

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Disk is a hard disk.
type Disk struct {
	// Key is its slot in the guest, such as "scsi0".
	Key string
	// File is the name of its image beside the descriptor. It is "" for a disk that starts empty.
	File string
	// Compressed means that the package has the image compressed with gzip. File is its name after gunzip.
	Compressed bool
	// Size is its capacity in bytes. It is 0 if the descriptor does not say, which only a disk with a File may do.
	Size int64
}

// catalog has the descriptor's disks and files, and the values of its properties.
type catalog struct {
	disks, files map[string]*element
	properties   map[string]string
	attached     map[*element]bool
}

func (r *reader) newCatalog() *catalog {
	c := &catalog{
		disks:      indexBy(r.envelope.child("DiskSection").all("Disk"), "diskId"),
		files:      indexBy(r.envelope.child("References").all("File"), "id"),
		properties: map[string]string{},
		attached:   map[*element]bool{},
	}
	for _, p := range r.envelope.descendants("Property") {
		name := "${" + p.attr("key") + "}"
		c.properties[name] = p.attr("value")
		for _, v := range p.all("Value") {
			if slices.Contains(strings.Fields(v.attr("configuration")), r.configuration) {
				c.properties[name] = v.attr("value")
			}
		}
	}
	return c
}

// medium splits a drive's HostResource, "ovf:/disk/ID" or "ovf:/file/ID". Any other kind is a device of the old host.
func medium(item *element) (kind, id string) {
	kind, id, _ = strings.Cut(strings.TrimLeft(strings.TrimPrefix(item.value("HostResource"), "ovf:"), "/"), "/")
	if kind != "disk" && kind != "file" {
		return "", ""
	}
	return kind, id
}

// disk describes the medium of a disk drive, without its Key.
func (c *catalog) disk(kind, id string) (Disk, error) {
	if kind == "file" {
		return c.image(id, 0)
	}
	disk := c.disks[id]
	if disk == nil {
		return Disk{}, fmt.Errorf("the descriptor uses disk %q, but does not define it", clip(id))
	}
	c.attached[disk] = true
	if disk.attr("parentRef") != "" {
		return Disk{}, fmt.Errorf("disk %q contains only the changes to another disk: export the machine again "+
			"as a full clone", clip(id))
	}
	capacity := disk.attr("capacity")
	size, ok := byteCount(cmp.Or(c.properties[capacity], capacity),
		cmp.Or(disk.attr("capacityAllocationUnits"), "byte"))
	if file := disk.attr("fileRef"); file != "" {
		return c.image(file, size)
	}
	if !ok {
		return Disk{}, fmt.Errorf("disk %q has neither an image nor a valid capacity", clip(id))
	}
	return Disk{Size: size}, nil
}

func (c *catalog) image(id string, size int64) (Disk, error) {
	file := c.files[id]
	if file == nil {
		return Disk{}, fmt.Errorf("the descriptor uses file %q, but does not define it", clip(id))
	}
	d := Disk{File: file.attr("href"), Size: size, Compressed: file.attr("compression") == "gzip"}
	if decoded, err := url.PathUnescape(d.File); err == nil { // a URL, which not every exporter encodes
		d.File = decoded
	}
	d.File = strings.TrimPrefix(d.File, "./")
	if d.Compressed {
		d.File = strings.TrimSuffix(d.File, ".gz")
	}
	if !isPlainName(d.File) {
		return Disk{}, fmt.Errorf("the descriptor refers to %q, which is not the name of a file beside it: "+
			"put the disk there, and use its plain name in ovf:href", clip(file.attr("href")))
	}
	if file.attr("chunkSize") != "" {
		return Disk{}, fmt.Errorf("disk %q is split into chunks: join them with cat, and remove ovf:chunkSize "+
			"from the descriptor", d.File)
	}
	return d, nil
}

// isPlainName rejects paths, URLs and hidden files.
func isPlainName(name string) bool {
	const longest = 255 // on Linux file systems
	return name != "" && len(name) <= longest && name[0] != '.' && utf8.ValidString(name) &&
		name == strings.TrimSpace(name) && !strings.ContainsAny(name, `/\:`) &&
		!strings.ContainsFunc(name, unicode.IsControl)
}
