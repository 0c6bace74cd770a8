package agent

import (
	"context"

	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/model"
)

// cloudInitsDeps are the dependencies of [cloudInits].
type cloudInitsDeps struct {
	files guestFiles
	procs *procs
}

// cloudInits shows what this node's guests are told by their cloud-init drives; it implements api.CloudInit.
type cloudInits struct{ cloudInitsDeps }

// newCloudInits returns a new [cloudInits]. It starts nothing.
func newCloudInits(d cloudInitsDeps) *cloudInits {
	return &cloudInits{cloudInitsDeps: d}
}

// CloudInitRows implements api.CloudInit.
func (c *cloudInits) CloudInitRows(_ context.Context, id model.VMID) ([]cloudinit.Row, error) {
	f, err := c.files.readable(id)
	if err != nil {
		return nil, err
	}
	var told map[string]string
	if p := vmOf(c.procs.get(id)); p != nil {
		told = p.Spec().CloudInit
	}
	return cloudinit.Rows(f.conf, told), nil
}

// CloudInitText implements api.CloudInit.
func (c *cloudInits) CloudInitText(_ context.Context, id model.VMID, kind string) (string, error) {
	f, err := c.files.readable(id)
	if err != nil {
		return "", err
	}
	return cloudinit.New(id, f.conf, namesAsked(resolvConf)).Dump(kind), nil
}

// RemakeCloudInit implements api.CloudInit.
func (c *cloudInits) RemakeCloudInit(_ context.Context, id model.VMID) error {
	f, err := c.files.readable(id)
	if err != nil {
		return err
	}
	if _, ok := cloudInitDrive(f.conf); !ok {
		return model.Errorf(model.ErrInvalid, "guest %s has no cloud-init drive: `sauh vm set %s --set scsi9=STORAGE:cloudinit` gives it one", id, id)
	}
	if c.procs.get(id) != nil || c.procs.unadopted(id) != nil {
		return model.Errorf(model.ErrBusy, "guest %s runs, and its cloud-init drive is made anew when it starts: stop and start it", id)
	}
	return nil // its start does it
}
