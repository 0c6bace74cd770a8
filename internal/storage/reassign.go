package storage

import (
	"context"
	"fmt"
	"path"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Reassigner is a Driver that gives a volume to another guest without copying it.
type Reassigner interface {
	// Reassign renames a volume to an ID from [DiskID]. The caller has checked that the volume has no snapshots and is
	// no replica. The volume has exactly one of the two names at any time, also if the call is interrupted. It returns
	// ErrNotFound, ErrExists, ErrInUse, or model.ErrInvalid for a base volume.
	Reassign(ctx context.Context, volid, to string) error
}

// DiskID returns the ID that a volume has as disk number n of a guest, on the same storage and in the same format.
func DiskID(volid string, vmid model.VMID, n int) string {
	store, name, _ := strings.Cut(volid, ":")
	if dir := path.Base(path.Dir(name)); dir != "." && !IsBase(dir) { // a file in its guest's directory
		return fmt.Sprintf("%s:%s/vm-%s-disk-%d%s", store, vmid, vmid, n, path.Ext(name))
	}
	if IsSubvolume(volid) {
		return fmt.Sprintf("%s:subvol-%s-disk-%d", store, vmid, n)
	}
	return fmt.Sprintf("%s:vm-%s-disk-%d", store, vmid, n)
}

// CheckReassign checks the two names of a [Reassigner]'s call, as far as that is the same for all drivers.
func CheckReassign(volid, to string) error {
	if IsBase(volid) || IsBase(to) {
		return model.Invalidf("disk", "the base volume of a template cannot be reassigned; clone the template instead")
	}
	if FormatOf(volid, Raw) != FormatOf(to, Raw) || IsSubvolume(volid) != IsSubvolume(to) {
		return model.Invalidf("disk", "%s is not a valid name for volume %s, which has another format", to, volid)
	}
	return nil
}

// VolumeExistsError returns the error for a volume name that is in use.
func VolumeExistsError(volid string) error {
	return model.Errorf(ErrExists, "volume %s already exists", volid)
}
