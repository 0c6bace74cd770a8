package agent

import (
	"context"
	"net/http"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/node/apiport"
	"sauh.dev/sauh/internal/agent/node/banner"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.

func (a *Agent) Examine(ctx context.Context) doctor.Node { return a.examine(ctx) }

func (a *Agent) HTTPServer() *http.Server { return a.httpServer() }

func (a *Agent) IssueOwnCert(ca certs.Pair, n model.Node, now time.Time) error {
	return a.issueOwnCert(ca, n, now)
}

// ReleaseLocalhost closes the API on 127.0.0.1, so that a second member can run in the same network namespace.
func (m *Member) ReleaseLocalhost() error { return m.servers[len(m.servers)-1].Close() }

func (a *Agent) Run(ctx context.Context) error { return a.run(ctx) }

func (a *Agent) MembershipMutex() *sync.Mutex { return &a.membershipMu }

func (a *Agent) Member() (*Member, error) { return a.member() }

func (a *Agent) NoMember() error { return a.noMemberError() }

func (a *Agent) WatchLeaving(m *Member) { a.watchLeaving(m) }

type Examiner = examiner

type Guests = guests

const MaxHeaderBytes = maxHeaderBytes

var ErrRestart = errRestart

var CheckCeph = checkCeph

const MaxIdle = apiport.MaxIdle

var Offset = clockOffset

// Mounts returns the directories where the agent would mount the configuration.
func (a *Agent) Mounts() []string { return a.mounts() }

func (a *Agent) OpenStandalone(ctx context.Context) { a.openStandalone(ctx) }

// Banner returns the text for the node's console.
func (a *Agent) Banner() (banner.Banner, error) { return a.banner() }
