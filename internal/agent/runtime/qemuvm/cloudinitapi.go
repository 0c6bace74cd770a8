package qemuvm

import (
	"context"

	"sauh.dev/sauh/internal/agent/cluster/guestnet"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/model"
)

// CloudInitsDeps are the dependencies of [CloudInits].
type CloudInitsDeps struct {
	Files     state.Guests
	Processes *guest.Table
	Networks  *guestnet.Service
}

// CloudInits shows the cloud-init data of this node's guests. It implements api.CloudInit.
type CloudInits struct{ CloudInitsDeps }

// NewCloudInits returns a new [CloudInits]. It starts nothing.
func NewCloudInits(d CloudInitsDeps) *CloudInits {
	return &CloudInits{CloudInitsDeps: d}
}

// CloudInitRows implements api.CloudInit.
func (c *CloudInits) CloudInitRows(_ context.Context, id model.VMID) ([]cloudinit.Row, error) {
	f, err := c.Files.Readable(id)
	if err != nil {
		return nil, err
	}
	var settings map[string]string
	if p := Of(c.Processes.Get(id)); p != nil {
		settings = p.Spec().CloudInit
	}
	return cloudinit.Rows(f.Config, settings), nil
}

// CloudInitText implements api.CloudInit.
func (c *CloudInits) CloudInitText(_ context.Context, id model.VMID, kind string) (string, error) {
	f, err := c.Files.Readable(id)
	if err != nil {
		return "", err
	}
	return cloudInitOf(id, f.Config, c.Networks).Dump(kind), nil
}

// RegenerateCloudInit implements api.CloudInit.
func (c *CloudInits) RegenerateCloudInit(_ context.Context, id model.VMID) error {
	f, err := c.Files.Readable(id)
	if err != nil {
		return err
	}
	if _, ok := CloudInitDrive(f.Config); !ok {
		return model.Errorf(model.ErrInvalid,
			"guest %s has no cloud-init drive; add one with `sauh vm set %s --set scsi9=STORAGE:cloudinit`", id, id)
	}
	if c.Processes.Get(id) != nil || c.Processes.Unknown(id) != nil {
		return model.Errorf(model.ErrBusy, "guest %s is running; stop and start it to regenerate its cloud-init drive",
			id)
	}
	return nil // the next start regenerates it
}
