package rbd

import (
	"regexp"
	"strings"

	"sauh.dev/sauh/internal/storage"
)

// cluster holds the settings for connecting to a Ceph cluster.
type cluster struct{ user, conf, keyring, monHost string }

// options returns the settings as arguments for Ceph's programs.
func (c cluster) options() []string {
	args := []string{"--id", c.user, "--conf", c.conf}
	if c.keyring != "" {
		args = append(args, "--keyring", c.keyring)
	}
	if c.monHost != "" {
		args = append(args, "-m", c.monHost)
	}
	return args
}

// image is one image, or a snapshot of it.
type image struct {
	cluster
	pool, namespace, name, snapshot string
}

// image returns an image in the driver's pool.
func (d *Driver) image(name, snapshot string) image {
	return image{d.cluster, d.cfg.Pool, d.cfg.Namespace, name, snapshot}
}

// spec returns the name for rbd: "pool/namespace/image@snapshot".
func (i image) spec() string {
	s := i.pool + "/"
	if i.namespace != "" {
		s += i.namespace + "/"
	}
	s += i.name
	if i.snapshot != "" {
		s += "@" + i.snapshot
	}
	return s
}

const filePrefix = "rbd:"

// file returns the name for QEMU, "rbd:pool/image:id=admin:conf=/etc/ceph/ceph.conf", in which a backslash escapes the
// next character.
func (i image) file() string {
	escape := strings.NewReplacer(`\`, `\\`, ":", `\:`, "=", `\=`, "@", `\@`).Replace
	f := filePrefix + i.spec() + ":id=" + escape(i.user) + ":conf=" + escape(i.conf)
	if i.keyring != "" {
		f += ":keyring=" + escape(i.keyring)
	}
	if i.monHost != "" {
		f += ":mon_host=" + escape(i.monHost)
	}
	return f
}

var (
	escapedField = regexp.MustCompile(`(?:[^:\\]|\\.)+`)
	escapedChar  = regexp.MustCompile(`\\(.)`)
)

// parseFile is the inverse of file. ok is false if the name is not an RBD image.
func parseFile(file string) (i image, ok bool) {
	text, ok := strings.CutPrefix(file, filePrefix)
	fields := escapedField.FindAllString(text, -1)
	if !ok || len(fields) == 0 {
		return i, false
	}
	spec, snapshot, _ := strings.Cut(fields[0], "@")
	parts := strings.Split(spec, "/")
	if len(parts) < 2 || len(parts) > 3 {
		return i, false
	}
	i = image{
		pool: parts[0], namespace: strings.Join(parts[1:len(parts)-1], ""), name: parts[len(parts)-1],
		snapshot: snapshot,
	}
	for _, f := range fields[1:] {
		key, value, _ := strings.Cut(f, "=")
		value = escapedChar.ReplaceAllString(value, "$1")
		switch key {
		case "id":
			i.user = value
		case "conf":
			i.conf = value
		case "keyring":
			i.keyring = value
		case "mon_host":
			i.monHost = value
		}
	}
	return i, true
}

// Volume names after "<storage>:", as in Proxmox VE. A clone's name starts with its base's:
//
//	vm-100-disk-0
//	base-100-disk-0
//	base-100-disk-0/vm-101-disk-0

// baseSnap is the snapshot of a base that its clones share, as in Proxmox VE.
const baseSnap = "__base__"

// imageName returns the image name in a volume ID.
func (d *Driver) imageName(volid string) (name string, err error) {
	name, _, err = storage.SplitBlock(d.cfg.Name, volid)
	return name, err
}

// imageInfo is an image as `rbd ls -l` and `rbd info` describe it.
type imageInfo struct {
	Image    string
	ID       string
	Snapshot string
	Size     int64
	Parent   struct{ Image, Snapshot string }
}

// volume converts an image to a volume. ok is false if the image is not one of Sauh's volumes.
func (d *Driver) volume(x imageInfo) (v storage.Volume, ok bool) {
	id := d.cfg.Name + ":" + x.Image
	_, vmid, err := storage.SplitBlock(d.cfg.Name, id)
	if err != nil || x.Snapshot != "" {
		return v, false
	}
	v = storage.Volume{ID: id, VMID: vmid, Format: storage.Raw, Size: x.Size, Content: storage.Images}
	if x.Parent.Snapshot == baseSnap && storage.IsBase(x.Parent.Image) {
		v.Parent = d.cfg.Name + ":" + x.Parent.Image
		v.ID = v.Parent + "/" + x.Image
	}
	return v, true
}
