package tasklog

import "context"

// These give the package's external tests, which use the agenttest fixture, access to its internals.

func (n *Publisher) Publish(ctx context.Context) bool { return n.publish(ctx) }
