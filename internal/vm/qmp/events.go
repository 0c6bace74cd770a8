package qmp

import (
	"context"
	"fmt"
	"sync/atomic"
)

// maxBacklog bounds a subscription's backlog in bytes. A compromised QEMU could otherwise fill the node's memory with
// events.
const maxBacklog = 4 << 20

// eventNode is an element of the event list, which grows at its tail. A subscription holds only the node that it
// delivers next, so events that all have read are garbage collected, and a slow subscriber costs only memory.
type eventNode struct {
	ready chan struct{} // closed when event and next, or ended, are set
	event Event
	next  *eventNode
	ended bool
	sent  int64 // bytes of all events up to this one
}

func newNode() *eventNode { return &eventNode{ready: make(chan struct{})} }

func (n *eventNode) end() {
	n.ended = true
	close(n.ready)
}

// publish appends ev; c.mu is held.
func (c *Conn) publish(ev Event) error {
	if c.err != nil {
		return nil
	}
	c.sent += int64(len(ev.Name) + len(ev.Data))
	for got := range c.subscriptions {
		if c.sent-got.Load() > maxBacklog {
			return fmt.Errorf("the event subscriber is more than %d MiB behind", maxBacklog>>20)
		}
	}
	n := c.tail
	n.event, n.next, n.sent = ev, newNode(), c.sent
	c.tail = n.next
	close(n.ready)
	return nil
}

// Subscribe returns a channel that delivers all future events in order, without loss. Undelivered events are buffered,
// and the connection fails if they exceed 4 MiB. The channel is closed when ctx ends, on Close, and after the last
// event of an ended connection. Cancel ctx when you stop receiving.
//
// Events report only changes, so subscribe first and then query the state.
func (c *Conn) Subscribe(ctx context.Context) <-chan Event {
	out := make(chan Event)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closing {
		close(out)
		return out
	}
	got := new(atomic.Int64)
	got.Store(c.sent)
	c.subscriptions[got] = struct{}{}
	c.wg.Add(1)
	go c.deliver(ctx, c.tail, got, out)
	return out
}

func (c *Conn) deliver(ctx context.Context, n *eventNode, got *atomic.Int64, out chan<- Event) {
	defer c.wg.Done()
	defer close(out)
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.subscriptions, got)
	}()
	for {
		select {
		case <-n.ready:
		case <-ctx.Done():
			return
		case <-c.closed:
			return
		}
		if n.ended {
			return
		}
		select {
		case out <- n.event:
		case <-ctx.Done():
			return
		case <-c.closed:
			return
		}
		got.Store(n.sent)
		n = n.next
	}
}
