package lxc

import (
	"context"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/pveconf"
)

// diskMap returns the ID map for a mount that has its own ID ranges. It maps the IDs on disk, stored in
// IDRange.Container, to the node's IDs. Other IDs appear as they would without these ranges. shifted means that the
// disk stores the node's IDs.
func (m IDMap) diskMap(own []pveconf.DiskIDs, shifted bool) IDMap {
	var mapped, rest IDMap
	for _, c := range m {
		for _, o := range own {
			first, end := max(c.Container, o.Container), min(c.Container+c.Count, o.Container+o.Count)
			if o.Group == c.Group && first < end {
				disk, host := o.Disk+first-o.Container, c.Host+first-c.Container
				mapped = append(mapped, IDRange{c.Group, disk, host, end - first})
			}
		}
		if shifted {
			c.Container = c.Host
		}
		rest = append(rest, c)
	}
	for _, taken := range mapped { // the kernel takes each ID only once, on either side
		rest = rest.without(taken, func(r IDRange) int { return r.Host })
		rest = rest.without(taken, func(r IDRange) int { return r.Container })
	}
	return append(mapped, rest...)
}

// without removes a range from the map. side returns the first ID of a range on the side that is compared.
func (m IDMap) without(cut IDRange, side func(IDRange) int) (out IDMap) {
	for _, r := range m {
		from, to := side(cut)-side(r), side(cut)+cut.Count-side(r)
		if r.Group != cut.Group || to <= 0 || from >= r.Count {
			out = append(out, r)
			continue
		}
		if from > 0 {
			out = append(out, IDRange{r.Group, r.Container, r.Host, from})
		}
		if to < r.Count {
			out = append(out, IDRange{r.Group, r.Container + to, r.Host + to, r.Count - to})
		}
	}
	return out
}

// setAttributes gives a clone of the source of m its options and its ID map.
func (t *mountTree) setAttributes(m Mount, mount *os.File) error {
	attr := m.attributes()
	attr.Propagation = unix.MS_PRIVATE
	var userns *os.File
	if t.userns != nil {
		if !m.Bind() && !t.spec.createsDevices() {
			attr.Attr_set |= unix.MOUNT_ATTR_NODEV // the node's root mounts the volume, so its device nodes would work
		}
		shifted := m.Bind() || t.shifted(t.sources[m.Key])
		switch {
		case len(m.IDs.Ranges) > 0:
			own, err := userNamespace(context.Background(), t.spec.IDMap.diskMap(m.IDs.Ranges, shifted))
			if err != nil {
				return fmt.Errorf("%s: %w", m.Key, err)
			}
			defer own.Close()
			userns = own
		case m.IDs.Passthrough || shifted == t.unshift:
			userns = t.userns
		}
	}
	if userns != nil {
		attr.Attr_set, attr.Userns_fd = attr.Attr_set|unix.MOUNT_ATTR_IDMAP, uint64(userns.Fd())
	}
	err := unix.MountSetattr(int(mount.Fd()), "", unix.AT_EMPTY_PATH, &attr)
	if err != nil && userns != nil && m.Bind() {
		return fmt.Errorf("%s: map the IDs of %s: %w; remove idmap if its file system does not support idmapped mounts",
			m.Key, m.Volume, err)
	} else if err != nil {
		return fmt.Errorf("%s: set the mount's options and ID map: %w", m.Key, err)
	}
	return nil
}

// inheritAttributes gives the root of a mount the owner and the mode of the directory that it will cover.
func inheritAttributes(mount, dir *os.File) error {
	var st unix.Stat_t
	if err := unix.Fstat(int(dir.Fd()), &st); err != nil {
		return err
	}
	if err := unix.Fchownat(int(mount.Fd()), "", int(st.Uid), int(st.Gid), unix.AT_EMPTY_PATH); err != nil {
		return err
	}
	return unix.Fchmodat(int(mount.Fd()), ".", st.Mode&0o7777, 0)
}
