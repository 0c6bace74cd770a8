package quickstart

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab/provision"
)

// findBackend returns the default for "".
func findBackend(name string) (provision.Backend, error) {
	var names []string
	for _, b := range provision.Backends() {
		if name == b.Name || name == "" {
			return b, nil
		}
		names = append(names, b.Name)
	}
	return provision.Backend{}, model.Invalidf("storage", "%q is not a storage back end: use %s",
		name, strings.Join(names, ", "))
}

// CheckStorage returns an error if name is not a valid Options.Storage.
func CheckStorage(name string) error {
	_, err := findBackend(name)
	return err
}

// checkPrograms names all packages that are missing for a back end.
func checkPrograms(storage string) error {
	b, err := findBackend(storage)
	if err != nil {
		return err
	}
	return provision.CheckPrograms(append(provision.LabPrograms(), b.Programs...)...)
}

// addStorages adds the shared directory, which also holds ISO images and images to import, and the chosen back end.
func (s *setup) addStorages(ctx context.Context) error {
	dir := provision.Backends()[0]
	if err := s.addStorage(ctx, dir); err != nil || s.backend.Name == dir.Name {
		return err
	}
	return s.addStorage(ctx, s.backend)
}

// addStorage returns when the storage is active on all nodes.
func (s *setup) addStorage(ctx context.Context, b provision.Backend) error {
	s.progress("preparing storage %s: %s", b.Storage, b.About)
	if b.Serve != nil {
		if err := b.Serve(ctx, s.lab); err != nil {
			return err
		}
	}
	for _, node := range nodeNames() {
		err := s.ensure(ctx, "activate storage "+b.Storage, node, func(ctx context.Context, c *client.Client) error {
			list, err := c.Storages(ctx, client.LocalNode)
			if err != nil {
				return err
			}
			i := slices.IndexFunc(list, func(st api.StorageInfo) bool { return st.Storage == b.Storage })
			switch {
			case i < 0 && node == firstNode():
				return cmp.Or(b.Add(ctx, s.lab, c), errors.New("it was just added"))
			case i < 0:
				return errors.New("it is not configured yet")
			case list[i].Type != b.Type:
				return permanentError{fmt.Errorf("a storage of type %s has that name: remove it with `%s`",
					list[i].Type, s.command("exec %s -- sauh storage remove %s", node, b.Storage))}
			case !list[i].Active:
				return errors.New(list[i].Reason)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
