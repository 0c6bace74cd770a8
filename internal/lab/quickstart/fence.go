package quickstart

import (
	"context"
	"fmt"
	"path"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/pveconf"
)

// addFenceDevices configures each node's BMC over Redfish and tests it. Other methods in ha/fence.cfg stay.
func (s *setup) addFenceDevices(ctx context.Context) error {
	s.progress("testing the fence devices")
	text, err := s.lab.FenceConfig(ctx, pveconf.FenceRedfish)
	if err != nil {
		return err
	}
	wanted, err := pveconf.ParseFence([]byte(text))
	if err != nil {
		return err
	}
	for _, m := range wanted {
		node := m.Nodes[0]
		err := s.ensure(ctx, "test the BMC of "+node, firstNode(), func(ctx context.Context, c *client.Client) error {
			configured, err := addFenceMethod(ctx, c, m, s.node(node).BMC.Password)
			if err != nil {
				return err
			}
			if configured.Disable {
				s.progress("  fence method %s is disabled and will stay disabled", m.ID)
				return nil
			}
			return testFenceMethod(ctx, c, m)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// addFenceMethod adds m unless a method has its name, and returns the one that is configured.
func addFenceMethod(
	ctx context.Context, c *client.Client, m pveconf.FenceMethod, password string,
) (pveconf.FenceMethod, error) {
	file, err := c.FenceFile(ctx)
	if err != nil {
		return m, err
	}
	current, err := pveconf.ParseFence([]byte(file.Text))
	if err != nil {
		return m, permanentError{err}
	}
	for _, have := range current {
		if have.ID == m.ID {
			return have, nil
		}
	}
	section, err := pveconf.PrintFence([]pveconf.FenceMethod{m})
	if err != nil {
		return m, err
	}
	if err := c.SetFenceSecret(ctx, path.Base(m.PasswordFile), password); err != nil {
		return m, err
	}
	if file.Text != "" {
		file.Text += "\n"
	}
	return m, c.SetFenceFile(ctx, file.Text+string(section), file.Digest)
}

// testFenceMethod runs the fence test that does not switch the power. The API reports a passed test as the grade
// "rehearsed".
func testFenceMethod(ctx context.Context, c *client.Client, m pveconf.FenceMethod) error {
	results, err := c.FenceTest(ctx, m.Nodes[0], false)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(results, func(r api.HAFenceMethod) bool { return r.Method == m.Type+": "+m.ID })
	switch {
	case i < 0:
		return fmt.Errorf("the HA manager does not use fence method %s", m.ID)
	case results[i].Grade != "rehearsed":
		return fmt.Errorf("fence method %s is %s: %s", m.ID, results[i].Grade, results[i].Reason)
	}
	return nil
}
