package rbd

import (
	"context"
	"encoding/json"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
)

const (
	adminUser = "admin"
	// nodeUserPrefix begins the users that nodes have on the cluster's own Ceph, whose admin key they also hold.
	nodeUserPrefix = "sauh.node."
	// diskUserPrefix begins the users that can open one image: "sauh.disk.<image ID>.<the storage's user>".
	diskUserPrefix = "sauh.disk."
	// maxParents is more than any real chain of clones has.
	maxParents = 16
)

var imageID = regexp.MustCompile(`^[0-9a-f]+$`)

// Key is the secret of a Ceph user, whose name is without "client.".
type Key struct{ User, Secret string }

// ParseDiskUser returns the image and the storage user that a Ceph user from [GuestKey] was created for.
func ParseDiskUser(entity string) (id, storageUser string, ok bool) {
	rest, ok := strings.CutPrefix(entity, "client."+diskUserPrefix)
	id, storageUser, cut := strings.Cut(rest, ".")
	return id, storageUser, ok && cut
}

// admin returns the connection settings of the admin user, if this node is expected to have that key.
func (c cluster) admin() (cluster, bool) {
	if strings.HasPrefix(c.user, nodeUserPrefix) {
		c.user, c.keyring = adminUser, ""
	}
	return c, c.user == adminUser
}

// GuestKey returns a key that can write only the image in file, a result of [Driver.Attach], and read only its parents.
// It creates the user if necessary. The key is zero if the node may not create users: QEMU then needs the storage's
// key. Errors: model.ErrUnavailable.
func GuestKey(ctx context.Context, file string) (Key, error) {
	i, ok := parseFile(file)
	admin, isAdmin := i.admin()
	if !ok || !isAdmin {
		return Key{}, nil
	}
	d := &Driver{
		cfg: Config{Name: i.pool, Pool: i.pool, Namespace: i.namespace, User: i.user, Conf: i.conf}, cluster: i.cluster,
	}
	id, caps, err := d.imageCaps(ctx, i)
	if err != nil {
		return Key{}, err
	}
	user := diskUserPrefix + id + "." + i.user
	out, err := admin.ensureUser(ctx, "client."+user, "mon", "profile rbd", "osd", strings.Join(caps, ", "))
	if hasCode(err, eacces) { // whatever its name, the storage's key is not an admin key
		return Key{}, nil
	} else if err != nil {
		return Key{}, fmt.Errorf("create a Ceph key for %s: %w", i.spec(), d.storageError(err))
	}
	var users []struct{ Key string }
	if err := json.Unmarshal(out, &users); err != nil || len(users) != 1 || users[0].Key == "" {
		return Key{}, d.unavailable("`ceph auth get-or-create` returned no key for " + user)
	}
	return Key{User: user, Secret: users[0].Key}, nil
}

// ensureUser creates a user or replaces its capabilities, and returns its description.
func (c cluster) ensureUser(ctx context.Context, entity string, caps ...string) ([]byte, error) {
	get := append([]string{"auth", "get-or-create", entity}, caps...)
	out, err := c.ceph(ctx, get...)
	if !hasCode(err, int(syscall.EINVAL)) {
		return out, err
	}
	// The user has other capabilities, for example because the image was renamed.
	if _, err := c.ceph(ctx, append([]string{"auth", "caps", entity}, caps...)...); err != nil {
		return nil, err
	}
	return c.ceph(ctx, get...)
}

// layout is where an image has its objects. A guest that controls QEMU can change everything in it but the ID.
type layout struct {
	ID       string
	Prefix   string `json:"block_name_prefix"`
	DataPool string `json:"data_pool"`
	Features []string
	Parent   *struct {
		Pool, ID, Image string
		Namespace       string `json:"pool_namespace"`
	}
}

// grant is one OSD capability. Objects are named after the image's ID.
func grant(access, pool, namespace, prefix string) string {
	return fmt.Sprintf("allow %s pool=%q namespace=%q object_prefix %q", access, pool, namespace, prefix)
}

// objectCaps returns the capabilities for the header, the object map and the data of an image.
func (l layout) objectCaps(access, pool, namespace string) ([]string, error) {
	dataPool, prefix := pool, "rbd_data."+l.ID
	if l.DataPool != "" {
		dataPool, prefix = l.DataPool, l.Prefix
	}
	for _, name := range []string{pool, namespace + "_", dataPool, prefix} {
		if !cephName.MatchString(name) || !imageID.MatchString(l.ID) || !strings.HasSuffix(prefix, "."+l.ID) {
			return nil, model.Errorf(model.ErrUnavailable,
				"RBD image %q in pool %q has an unexpected header: check it with `rbd info`", l.ID, pool)
		}
	}
	return []string{
		grant(access, pool, namespace, "rbd_header."+l.ID),
		grant(access, pool, namespace, "rbd_object_map."+l.ID),
		grant(access, dataPool, namespace, prefix+"."),
		grant("rx", pool, "", "rbd_info"), // the pool's settings
	}, nil
}

// imageCaps returns an image's ID and the OSD capabilities that librbd needs to run a guest from it.
func (d *Driver) imageCaps(ctx context.Context, i image) (id string, caps []string, err error) {
	var l layout
	if err := d.query(ctx, i.spec(), &l, "info", i.spec()); err != nil {
		return "", nil, err
	}
	if id = l.ID; id == "" { // images of format 1 have no ID, and no namespace
		return "pool-" + i.pool, []string{"profile rbd pool=" + i.pool}, nil
	}
	if caps, err = l.objectCaps("rwx", i.pool, i.namespace); err != nil {
		return "", nil, err
	}
	caps = append(caps, grant("rx", i.pool, i.namespace, "rbd_id."+i.name))
	// The holder of the lock creates the snapshots of rbd-mirror, which can be enabled while the guest runs.
	caps = append(caps, grant("rwx", i.pool, i.namespace, "rbd_mirror_snapshot."+id+"."),
		grant("class rbd dir_get_name", i.pool, i.namespace, "rbd_directory"))
	if i.namespace != "" {
		// QEMU checks that the namespace exists.
		caps = append(caps, grant("class rbd dir_state_assert", i.pool, i.namespace, "rbd_directory"))
	}
	if slices.Contains(l.Features, "journaling") {
		pool, err := d.poolID(ctx)
		if err != nil {
			return "", nil, err
		}
		caps = append(caps, grant("rwx", i.pool, i.namespace, "journal."+id),
			grant("rwx", i.pool, i.namespace, fmt.Sprintf("journal_data.%d.%s.", pool, id)))
	}
	for range maxParents {
		p := l.Parent
		if p == nil {
			break
		}
		if d.missingFromParent(ctx, l) {
			return "", nil, model.Errorf(model.ErrUnavailable, "RBD image %s names %s/%s as a parent, "+
				"which has no such clone; its header is damaged or forged: check it with `rbd info` and `rbd children`",
				i.spec(), p.Pool, p.Image)
		}
		l = layout{}
		info := []string{"info", "--pool=" + p.Pool, "--image-id=" + p.ID}
		if p.Namespace != "" {
			info = append(info, "--namespace="+p.Namespace)
		}
		if err := d.query(ctx, i.spec(), &l, info...); err != nil {
			return "", nil, err
		}
		more, err := l.objectCaps("rx", p.Pool, p.Namespace)
		if err != nil {
			return "", nil, err
		}
		// librbd looks up a parent's name by its ID. These two methods do not list other images.
		caps = append(append(caps, more...), grant("class rbd dir_get_name", p.Pool, p.Namespace, "rbd_directory"),
			grant("class rbd trash_get", p.Pool, p.Namespace, "rbd_trash"))
	}
	return id, caps, nil
}

// missingFromParent reports whether an image's parent certainly does not list it as a clone. QEMU can rewrite the
// image's header, but not that list.
func (d *Driver) missingFromParent(ctx context.Context, l layout) bool {
	admin, _ := d.admin()
	parent := path.Join(l.Parent.Pool, l.Parent.Namespace, l.Parent.Image)
	var clones []struct{ ID string }
	err := (&Driver{cfg: d.cfg, cluster: admin}).query(ctx, parent, &clones, "children", "--all", parent)
	return err == nil && !slices.ContainsFunc(clones, func(c struct{ ID string }) bool {
		return c.ID == l.ID || c.ID == ""
	})
}

func (d *Driver) poolID(ctx context.Context) (int64, error) {
	out, err := d.ceph(ctx, "osd", "pool", "get", d.cfg.Pool, "size")
	if err != nil {
		return 0, d.storageError(err)
	}
	var pool struct {
		ID int64 `json:"pool_id"`
	}
	if err := json.Unmarshal(out, &pool); err != nil {
		return 0, d.unavailable("parse the output of `ceph osd pool get`: " + err.Error())
	}
	return pool.ID, nil
}

// removeGuestKeys removes the users of a deleted image. One that stays behind can reach no other image.
func (d *Driver) removeGuestKeys(ctx context.Context, id string) {
	admin, ok := d.admin()
	if !ok {
		return
	}
	var all struct {
		Users []struct{ Entity string } `json:"auth_dump"`
	}
	if out, err := admin.ceph(ctx, "auth", "ls"); err != nil || json.Unmarshal(out, &all) != nil {
		return
	}
	for _, u := range all.Users {
		if of, _, ok := ParseDiskUser(u.Entity); ok && of == id {
			_, _ = admin.ceph(ctx, "auth", "rm", u.Entity)
		}
	}
}
