package quickstart

import (
	"context"
	"errors"
	"fmt"
	"os"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/lab/provision"
	"sauh.dev/sauh/internal/storage"
)

const (
	containerName = "probe-ct"
	// firstContainerID leaves the IDs after the probe VM's to the user.
	firstContainerID model.VMID = 140
)

// addContainer returns when the probe container (the lab's test container) runs under HA and responds. It is always on
// the shared directory. On a machine that cannot run containers, this step is skipped.
func (s *setup) addContainer(ctx context.Context) error {
	if s.NoContainer {
		return nil
	}
	if err := provision.CheckContainers(); err != nil {
		s.progress("skipping the container: %v", err)
		return nil
	}
	template, err := image.Template(ctx, image.Options{Guest: s.GuestBinary})
	if errors.Is(err, image.ErrNoBusyBox) {
		s.progress("skipping the container: %v", err)
		return nil
	} else if err != nil {
		return err
	}
	s.template = template
	s.progress("starting the HA container %s", containerName)
	for _, name := range []string{provision.Backends()[0].Storage, s.backend.Storage} {
		allow := func(ctx context.Context, c *client.Client) error { return provision.AllowContainers(ctx, c, name) }
		if err := s.ensure(ctx, "allow containers on "+name, firstNode(), allow); err != nil {
			return err
		}
	}
	if err := s.ensure(ctx, "create the container", firstNode(), s.createContainer); err != nil {
		return err
	}
	return s.runUnderHA(ctx, "the container", &s.container)
}

func (s *setup) createContainer(ctx context.Context, c *client.Client) error {
	id, exists, err := findGuest(ctx, c, s.state.Container, firstContainerID, containerName)
	if err != nil {
		return err
	}
	if !exists {
		s.state.Container = id
		if err := s.saveState(); err != nil {
			return permanentError{err}
		}
		dir := provision.Backends()[0].Storage
		template, err := s.uploadTemplate(ctx, c, dir)
		if err != nil {
			return err
		}
		request := api.CreateGuestRequest{
			VMID: id, Container: &api.ContainerSource{Template: template}, Params: map[string]string{
				"hostname": containerName, "memory": "128", "unprivileged": "1", "rootfs": dir + ":1",
				"net0": fmt.Sprintf("name=eth0,bridge=vmbr0,ip=%s/24,gw=%s", guestAddress(id), lab.SupervisorAddress),
			},
		}
		task, err := c.For(model.CT).CreateGuest(ctx, firstNode(), request)
		if err == nil {
			err = c.WaitTask(ctx, task, nil, nil)
		}
		if err != nil {
			return err
		}
	}
	s.container, err = readUnlocked(ctx, c, id)
	return err
}

// uploadTemplate returns the volume ID of the probe's template, which stays for the user's own containers.
func (s *setup) uploadTemplate(ctx context.Context, c *client.Client, to string) (string, error) {
	f, err := os.Open(s.template)
	if err != nil {
		return "", permanentError{err}
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return "", permanentError{err}
	}
	file := storage.File{Content: storage.Template, Name: "probe.tar.gz", Size: info.Size(), Replace: true}
	task, err := c.Upload(ctx, firstNode(), to, file, api.Checksum{}, f)
	if err == nil {
		err = c.WaitTask(ctx, task, nil, nil)
	}
	return to + ":" + file.Content + "/" + file.Name, err
}
