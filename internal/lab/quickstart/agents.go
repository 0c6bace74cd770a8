package quickstart

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
)

// configureAgents tells each node's agent (Sauh's per-node daemon) that it is in a lab, and its port on the host, since
// a browser cannot reach the nodes' own addresses. It restarts one agent at a time, so that a running cluster keeps its
// quorum.
func (s *setup) configureAgents(ctx context.Context) error {
	if err := s.readNodes(ctx); err != nil {
		return err
	}
	for _, n := range s.nodes {
		changed, err := s.lab.SetAgentConfig(n.Node, map[string]any{"web_url": "https://" + n.Forward, "lab": true})
		if err == nil && changed {
			err = s.restartAgent(ctx, n.Node)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *setup) restartAgent(ctx context.Context, node string) error {
	var before api.NodeInfo
	err := s.ensure(ctx, "reach the agent", node, func(ctx context.Context, c *client.Client) (err error) {
		before, err = c.NodeInfo(ctx, client.LocalNode)
		return err
	})
	if err != nil {
		return err
	}
	if out, err := s.lab.Exec(ctx, node, "sh", "-c", "kill "+strconv.Itoa(before.AgentPID)).
		CombinedOutput(); err != nil {
		return fmt.Errorf("restart the agent of %s: %w: %s", node, err, out)
	}
	return s.ensure(ctx, "restart the agent", node, func(ctx context.Context, c *client.Client) error {
		now, err := c.NodeInfo(ctx, client.LocalNode)
		switch {
		case err != nil:
			return err
		case now.AgentPID == before.AgentPID:
			return errors.New("the previous agent is still running")
		case before.ClusterMember && !now.Guard.Connected:
			return errors.New("the agent has not reached its guard yet")
		}
		return nil
	})
}
