// Package notify decides which notifications the cluster sends, and to which targets. It has the formats of
// notifications.cfg and priv/notifications.cfg, the matchers, the templates, and the queue. It sends nothing;
// agent/admin/notify does.
//
// Events are not observed as they happen. Each source reports the conditions that hold now, and [State] remembers which
// of them were already reported. A node that takes over as the sender therefore neither repeats nor misses one.
//
// Start reading with [State.Observe].
package notify

import (
	"strings"
	"unicode"
)

// The severities, as in Proxmox VE.
const (
	Info    = "info"
	Notice  = "notice"
	Warning = "warning"
	Error   = "error"
)

// Severities lists the severities that a matcher can name. Sauh never uses "unknown".
func Severities() []string { return []string{Info, Notice, Warning, Error, "unknown"} }

// The metadata fields of a notification. Every notification has a type.
const (
	FieldType     = "type"
	FieldHostname = "hostname"
	FieldJob      = "job-id"
	FieldVMID     = "vmid"
	FieldCode     = "code"
)

// Fields lists the metadata fields.
func Fields() []string { return []string{FieldType, FieldHostname, FieldJob, FieldVMID, FieldCode} }

// The values of [FieldType].
const (
	Fencing       = "fencing"
	Failover      = "failover"
	Protection    = "ha-protection"
	Replication   = "replication"
	DoubleRun     = "double-run"
	Doctor        = "doctor"
	Backup        = "vzdump"
	RealmSync     = "realm-sync"
	Certificate   = "certificate"
	ClusterUpdate = "cluster-update"
	// PackageUpdates is sent only on request.
	PackageUpdates = "package-updates"
	// Test goes to one target, without a matcher.
	Test = "test"
)

// Types lists the values of [FieldType] that matchers see.
func Types() []string {
	return []string{
		Fencing, Failover, Protection, Replication, DoubleRun, Doctor, Backup, PackageUpdates, RealmSync, Certificate,
		ClusterUpdate,
	}
}

// Notification is one message.
type Notification struct {
	// ID is the same in every attempt to deliver the notification.
	ID       string            `json:"id"`
	Time     int64             `json:"time"` // Unix seconds
	Severity string            `json:"severity"`
	Title    string            `json:"title"`
	Message  string            `json:"message"`
	Fields   map[string]string `json:"fields"`
	// HTML is the alternative to Message in an email. Only a template sets it.
	HTML string `json:"html,omitempty"`
	// Data has more values for [Notification.Override], which sets OwnTitle if a template wrote the title.
	Data     map[string]any `json:"-"`
	OwnTitle bool           `json:"-"`
}

// Subject returns the title as it is sent: with the cluster's name, unless a template wrote it.
func (n Notification) Subject(cluster string) string {
	title := n.Title
	if !n.OwnTitle {
		title = "[" + cluster + "] " + title
	}
	return shorten(OneLine(title), maxTitle)
}

// OneLine replaces line breaks and other control characters with spaces, so that text can be a header's value.
func OneLine(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text)
}

func shorten(text string, maxBytes int) string {
	if len(text) <= maxBytes {
		return text
	}
	return strings.ToValidUTF8(text[:maxBytes], "") + "…"
}
