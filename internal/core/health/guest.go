package health

import (
	"fmt"
	"time"
)

// IncidentKind is the kind of an Incident.
type IncidentKind int

// The events that QEMU reports about a guest.
const (
	// StatusKnown is the result of querying QEMU, initially and whenever an event may have been missed. Status is set.
	StatusKnown IncidentKind = iota
	// Panicked means that the guest's kernel reported a panic (pvpanic).
	Panicked
	// PanickedBefore means that the Sauh agent saw a kernel panic before it restarted, and no reset after that panic.
	PanickedBefore
	// PanickedElsewhere means that the source node of a migration saw a kernel panic, and no reset after it. It arrives
	// after the guest, so it is ignored if the guest has been reset or has responded here.
	PanickedElsewhere
	// IOError means that a disk request failed. Disk, Volume, Write, NoSpace and Reason are set.
	IOError
	// Stopped means that the guest was paused, for any reason, and Resumed that it runs again.
	Stopped
	Resumed
	// Reset means that the guest was reset.
	Reset
	// WatchdogFired means that the guest did not feed its own watchdog.
	WatchdogFired
)

// Incident is an event that QEMU reported about a guest.
type Incident struct {
	Kind IncidentKind
	Time time.Time
	// Status is QEMU's run state: "running", "paused", "io-error", "guest-panicked" …
	Status string
	// Disk is the configuration key, such as "virtio0", and Volume its volume or path. They are "" if QEMU named no
	// known disk.
	Disk, Volume   string
	Write, NoSpace bool
	Reason         string
	// Action is QEMU's own reaction to Panicked, IOError and WatchdogFired: "run", "pause", "stop", "reset" …
	Action string
}

// GuestFault is a fault inside a running guest.
type GuestFault string

// The faults. The values are those of ha/resources.cfg.
const (
	Healthy           GuestFault = ""
	FaultPanicked     GuestFault = "panicked"
	FaultUnresponsive GuestFault = "silent" // its guest agent has stopped responding
)

// Condition is the assessed health of a guest.
type Condition struct {
	// AgentReady means that the guest agent has responded since the guest started or was reset.
	AgentReady bool
	Fault      GuestFault
	// Reason is a clause that explains the fault.
	Reason string
}

// Guest tracks the health of a guest with a running QEMU. It is not safe for concurrent use. Create it with [NewGuest].
type Guest struct {
	p           Params
	running     bool
	holdReason  string // why failed pings are ignored, or ""
	panicReason string // description of the panic, or ""
	// the panic was seen before an agent restart or on another node, so the guest may have rebooted since
	panicInherited bool
	agentReady     bool
	missedPings    int
	lastFailure    string
	run            int // incremented to discard the failure of a pending ping
	boot           int // incremented to discard its response, too
}

// Ping identifies a pending ping.
type Ping struct{ run, boot int }

// NewGuest returns a healthy guest, which does not count as running until QEMU says so.
func NewGuest(p Params) *Guest { return &Guest{p: p} }

// Observe records an event from QEMU.
func (g *Guest) Observe(i Incident) {
	switch i.Kind {
	case StatusKnown:
		g.setRunning(i.Status == "running")
		if i.Status == "guest-panicked" && g.panicReason == "" {
			g.panicReason = "the guest is paused after a kernel panic"
		}
	case Panicked:
		g.panicReason, g.panicInherited = "the guest kernel panicked", false
	case PanickedBefore:
		if g.panicReason == "" {
			g.panicReason, g.panicInherited = "the guest kernel panicked (detected before this agent started)", true
		}
	case PanickedElsewhere:
		if g.panicReason == "" && g.boot == 0 && !g.agentReady {
			g.panicReason, g.panicInherited = "the guest kernel panicked (detected on the node that it was "+
				"migrated from)", true
		}
	case Reset:
		g.panicReason, g.agentReady, g.missedPings = "", false, 0
		g.run++
		g.boot++
	case Stopped:
		g.setRunning(false)
	case Resumed:
		g.setRunning(true)
	case IOError, WatchdogFired: // a storage fault, or already handled by the guest's watchdog
	}
}

func (g *Guest) setRunning(running bool) {
	if g.running != running {
		g.running, g.missedPings = running, 0
		g.run++
	}
}

// Hold suspends the counting of failed pings for a reason such as "frozen", "migrating" or "shutting down". "" resumes
// it.
func (g *Guest) Hold(why string) {
	if g.holdReason != why {
		g.holdReason, g.missedPings = why, 0
		g.run++
	}
}

// BeginPing starts a ping of the guest agent. ok is false if the guest is not running or is on hold.
func (g *Guest) BeginPing() (q Ping, ok bool) {
	return Ping{g.run, g.boot}, g.running && g.holdReason == ""
}

// EndPing records the result of a ping: failure is "" for a response, or the error. A failure is ignored if the guest
// was paused or put on hold meanwhile. A response counts unless the guest was reset.
func (g *Guest) EndPing(q Ping, failure string) {
	switch {
	case q.boot != g.boot:
	case failure == "":
		g.agentReady, g.missedPings = true, 0
		if g.panicInherited {
			g.panicReason, g.panicInherited = "", false // a panicked kernel would not respond
		}
	case q.run == g.run:
		g.missedPings, g.lastFailure = g.missedPings+1, failure
	}
}

// Condition returns the guest's current health.
func (g *Guest) Condition() Condition {
	c := Condition{AgentReady: g.agentReady}
	switch {
	case g.panicReason != "":
		c.Fault, c.Reason = FaultPanicked, g.panicReason
	case g.agentReady && g.missedPings >= g.p.MaxMissedPings:
		c.Fault, c.Reason = FaultUnresponsive,
			fmt.Sprintf("the guest agent did not respond to %d consecutive requests: %s",
				g.missedPings, g.lastFailure)
	}
	return c
}
