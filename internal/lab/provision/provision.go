// Package provision holds the setup steps that the quickstart, the study and the lab tests share: fence devices, the
// readiness check of a cluster, and the storage back ends.
//
// It does not wait or retry: each caller has its own timeouts and progress output.
package provision

import (
	"context"
	"errors"
	"fmt"
	"path"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/lab"
)

// CheckCluster returns nil if st shows a quorate cluster of that many nodes, all online, with an HA manager.
func CheckCluster(st api.ClusterStatus, nodes int) error {
	switch {
	case len(st.Nodes) != nodes:
		return fmt.Errorf("its cluster %s has %d nodes", st.Name, len(st.Nodes))
	case !st.Quorate || st.Leader == "" || st.Manager == "":
		return errors.New("the cluster has no quorum or no HA manager")
	}
	for _, n := range st.Nodes {
		if !n.Online || n.Fenced {
			return fmt.Errorf("%s is not online", n.Name)
		}
	}
	return nil
}

// SetFenceDevices stores the BMC passwords and replaces ha/fence.cfg with one method of the given type for each node.
// The cluster uses a method only after it has tested it: see CheckFenceDevices.
func SetFenceDevices(ctx context.Context, l *lab.Lab, c *client.Client, methodType string) error {
	config, err := l.FenceConfig(ctx, methodType)
	if err != nil {
		return err
	}
	st, err := l.Status(ctx)
	if err != nil {
		return err
	}
	for _, n := range st.Nodes {
		if err := c.SetFenceSecret(ctx, path.Base(lab.BMCPasswordFile)+"-"+n.Node, n.BMC.Password); err != nil {
			return fmt.Errorf("store the BMC password of %s: %w", n.Node, err)
		}
	}
	return c.SetFenceFile(ctx, config, "")
}

// CheckFenceDevices returns nil if the node of c lists exactly want fence methods and all have passed their fence test,
// which the API reports as the grade "rehearsed".
func CheckFenceDevices(ctx context.Context, c *client.Client, want int) error {
	methods, err := c.FenceMethods(ctx)
	if err != nil {
		return err
	}
	for _, m := range methods {
		if m.Grade != "rehearsed" {
			return fmt.Errorf("%s is %s: %s", m.Method, m.Grade, m.Reason)
		}
	}
	if len(methods) != want {
		return fmt.Errorf("found %d fence methods", len(methods))
	}
	return nil
}
