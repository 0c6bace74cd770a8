package qemu

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage/rbd"
)

// rbdPrefix starts the path of a Ceph image, in qemu-img's syntax:
// "rbd:pool/namespace/image:id=USER:conf=FILE:keyring=FILE:…". Further fields are Ceph options, and a backslash escapes
// the next character.
const rbdPrefix = "rbd:"

// rbdImage is a parsed RBD path.
type rbdImage struct {
	pool, namespace, image string
	user, conf, keyring    string
	options                []string // "mon_host = 10.10.2.1"
}

func isRBD(path string) bool { return strings.HasPrefix(path, rbdPrefix) }

func parseRBD(path string) (rbdImage, error) {
	fields := splitEscaped(strings.TrimPrefix(path, rbdPrefix), ':')
	place := splitEscaped(fields[0], '/')
	if !isRBD(path) || len(place) < 2 || len(place) > 3 {
		return rbdImage{}, model.Errorf(model.ErrUnavailable,
			"%q is not a valid RBD image path: expected rbd:pool/image", path)
	}
	r := rbdImage{
		pool: unescaped(place[0]), image: unescaped(place[len(place)-1]), user: "admin", conf: "/etc/ceph/ceph.conf",
	}
	if len(place) == 3 {
		r.namespace = unescaped(place[1])
	}
	for _, f := range fields[1:] {
		key, value, _ := strings.Cut(unescaped(f), "=")
		switch key {
		case "id":
			r.user = value
		case "conf":
			r.conf = value
		case "keyring":
			r.keyring = value
		default:
			r.options = append(r.options, key+" = "+value)
		}
	}
	r.keyring = cmp.Or(r.keyring, "/etc/ceph/ceph.client."+r.user+".keyring")
	return r, nil
}

// splitEscaped splits at each sep that has no backslash before it.
func splitEscaped(text string, sep byte) []string {
	var out []string
	start := 0
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '\\':
			i++
		case sep:
			out = append(out, text[start:i])
			start = i + 1
		}
	}
	return append(out, text[start:])
}

func unescaped(text string) string {
	var b strings.Builder
	for i := 0; i < len(text); i++ {
		if text[i] == '\\' && i+1 < len(text) {
			i++
		}
		b.WriteByte(text[i])
	}
	return b.String()
}

// file returns the protocol node for the image. Its conf option holds the whole path until [fileAccess.ceph] replaces
// it with a file name.
func (r rbdImage) file(path string) Argument {
	a := Argument{{"driver", "rbd"}, {"pool", r.pool}, {"image", r.image}, {"user", r.user}, {"conf", path}}
	if r.namespace != "" {
		a = append(a, Option{"namespace", r.namespace})
	}
	return a
}

// ceph passes QEMU a file with the Ceph configuration and the one key that the image needs, because QEMU may not read
// the node's keyrings. It returns the file's name, and sets the key's user in node.
func (l fileAccess) ceph(ctx context.Context, node map[string]any, path string) (string, error) {
	r, err := parseRBD(path)
	if err != nil {
		return "", err
	}
	if r.user == "admin" {
		hideFromOthers(r.keyring)
	}
	key, err := rbd.GuestKey(ctx, path)
	if err == nil && key.User == "" {
		key, err = r.storageKey()
	}
	if err != nil {
		return "", err
	}
	text, err := r.configuration(key)
	if err != nil {
		return "", err
	}
	node["user"] = key.User
	fd, err := unix.MemfdCreate("ceph", unix.MFD_CLOEXEC)
	if err != nil {
		return "", fmt.Errorf("create in-memory file: %w", err)
	}
	f := os.NewFile(uintptr(fd), "ceph")
	if _, err := f.WriteString(text); err != nil {
		f.Close()
		return "", fmt.Errorf("write the guest's Ceph configuration: %w", err)
	}
	return l.inheritPlain(f)
}

// hideFromOthers keeps guests' users from reading a keyring that was copied to the node with a careless mode.
func hideFromOthers(path string) {
	if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && info.Mode()&0o007 != 0 {
		_ = os.Chmod(path, info.Mode()&^0o007) // it fails only on a read-only file system, which should not stop guests
	}
}

// configuration returns the node's Ceph configuration with key appended.
func (r rbdImage) configuration(key rbd.Key) (string, error) {
	conf, err := os.ReadFile(r.conf)
	if err != nil && len(r.options) == 0 {
		return "", model.Errorf(model.ErrUnavailable,
			"cannot read the Ceph configuration, and the storage does not specify monitors: %v", err)
	}
	return fmt.Sprintf("%s\n[global]\n%s\n[client.%s]\nkey = %s\n", conf, strings.Join(r.options, "\n"), key.User,
		key.Secret), nil
}

// storageKey returns the key of the storage's own user.
func (r rbdImage) storageKey() (rbd.Key, error) {
	ring, err := os.ReadFile(r.keyring)
	if err != nil {
		return rbd.Key{}, model.Errorf(model.ErrUnavailable, "cannot read the key of Ceph user %s: %v", r.user, err)
	}
	key := cephKey(string(ring), "client."+r.user)
	if key == "" {
		return rbd.Key{}, model.Errorf(model.ErrUnavailable, "%s has no key for client.%s", r.keyring, r.user)
	}
	return rbd.Key{User: r.user, Secret: key}, nil
}

// cephKey finds a user's key in a keyring.
func cephKey(ring, user string) string {
	section := ""
	for line := range strings.Lines(ring) {
		line = strings.TrimSpace(line)
		if strings.HasPrefix(line, "[") {
			section = strings.Trim(line, "[]")
			continue
		}
		name, value, ok := strings.Cut(line, "=")
		if ok && section == user && strings.TrimSpace(name) == "key" {
			return strings.TrimSpace(value)
		}
	}
	return ""
}
