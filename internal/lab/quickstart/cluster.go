package quickstart

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/ha/fence/fencetest/bmc"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/provision"
)

const (
	clusterName = "lab"
	// joinTimeout is far beyond the 5 s that etcd needs to admit a voter.
	joinTimeout = 2 * time.Minute
)

// clearFaults undoes the faults that the user has injected, because the remaining steps need all nodes.
func (s *setup) clearFaults(ctx context.Context) error {
	st, err := s.lab.Status(ctx)
	if err != nil {
		return err
	}
	if len(st.Drops) > 0 {
		s.progress("healing the network partition")
		err = s.lab.Heal(ctx)
	}
	for _, n := range st.Nodes {
		if !n.Mgmt || !n.Cluster {
			s.progress("reconnecting the links of %s", n.Node)
			err = errors.Join(err, s.lab.Link(ctx, n.Node, lab.AllNetworks, true))
		}
		if n.BMC.Fault != bmc.Healthy {
			s.progress("clearing the BMC fault on %s", n.Node)
			err = errors.Join(err, s.lab.BMC(ctx, n.Node, bmc.Healthy))
		}
		if n.Power != lab.StateOn {
			s.progress("powering on %s", n.Node)
			_, powerErr := s.lab.Power(ctx, n.Node, lab.PowerOn)
			err = errors.Join(err, powerErr)
		}
	}
	return err
}

// formCluster creates the cluster or joins the nodes that are missing, and waits until all can run guests.
func (s *setup) formCluster(ctx context.Context) error {
	s.progress("forming the cluster")
	member, err := s.findMember(ctx)
	if err != nil {
		return err
	}
	for _, node := range nodeNames() {
		err := s.ensure(ctx, "add "+node+" to the cluster", node, func(ctx context.Context, c *client.Client) error {
			return s.join(ctx, c, member)
		})
		if err != nil {
			return err
		}
		member = cmp.Or(member, node)
	}
	for _, node := range nodeNames() {
		if err := s.ensure(ctx, "see all nodes online", node, nodeReady); err != nil {
			return err
		}
	}
	return nil
}

// findMember returns a node that is in a cluster already, or "".
func (s *setup) findMember(ctx context.Context) (member string, err error) {
	for _, node := range nodeNames() {
		err := s.ensure(ctx, "reach the agent", node, func(ctx context.Context, c *client.Client) error {
			info, err := c.NodeInfo(ctx, client.LocalNode)
			if info.ClusterMember {
				member = node
			}
			return err
		})
		if err != nil || member != "" {
			return member, err
		}
	}
	return "", nil
}

// join adds the node of c to the cluster of member, or creates the cluster if member is "".
func (s *setup) join(ctx context.Context, c *client.Client, member string) error {
	info, err := c.NodeInfo(ctx, client.LocalNode)
	if err != nil || info.ClusterMember {
		return err
	}
	// Ctrl-C waits for this step: a join that is cancelled halfway can leave a voter that never votes.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), joinTimeout)
	defer cancel()
	if member == "" {
		return c.CreateCluster(ctx, api.CreateClusterRequest{Name: clusterName})
	}
	var key api.JoinKey
	err = s.withClient(ctx, member, func(c *client.Client) (err error) {
		key, err = c.ClusterKey(ctx, joinTimeout)
		return err
	})
	if err != nil {
		return err
	}
	return c.Join(ctx, key.Key, "")
}

// nodeReady returns an error if a node does not see a complete cluster or cannot run HA guests yet.
func nodeReady(ctx context.Context, c *client.Client) error {
	st, err := c.ClusterStatus(ctx)
	if err != nil {
		return err
	}
	if err := provision.CheckCluster(st, nodeCount); err != nil {
		return err
	}
	info, err := c.NodeInfo(ctx, client.LocalNode)
	switch {
	case err != nil:
		return err
	case !info.Guard.Connected:
		return errors.New("its guard is not connected")
	case info.Accel == "":
		return fmt.Errorf("it cannot run guests yet: %s", cmp.Or(info.AccelReason, "it is testing QEMU"))
	}
	return nil
}
