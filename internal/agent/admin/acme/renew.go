package acme

import (
	"context"
	"crypto/x509"
	"fmt"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// firstCheckDelay leaves a starting node time to get quorum.
	firstCheckDelay = 2 * time.Minute
	// checkInterval stays below Let's Encrypt's limit of five failed validations an hour.
	checkInterval = time.Hour
	// maxBackoff is the longest pause after a failure. Let's Encrypt suspends a name that keeps failing more often.
	maxBackoff = 24 * time.Hour
	// reportInterval limits the notifications about a renewal that keeps failing.
	reportInterval = 24 * time.Hour
)

// renewal is what this node remembers about the renewal of one certificate.
type renewal struct {
	// subject identifies the certificate, or the name that has none.
	subject string
	// backoff is the pause after the last failure, retry its end, and reported the time of the last notification.
	backoff         time.Duration
	retry, reported time.Time
	// suggested is when the certificate authority wants a renewal, if it has said so. It is asked again at nextQuery.
	suggested, nextQuery time.Time
}

// due reports whether to renew a certificate now. cert is nil if the cluster's name has none.
func (s *Service) due(ctx context.Context, now time.Time, id, account string, cert *x509.Certificate) bool {
	subject := s.d.Address().Name
	if cert != nil {
		subject = string(cert.Signature)
	}
	r := s.renewals[id]
	if r == nil || r.subject != subject {
		r = &renewal{subject: subject}
		s.renewals[id] = r
	}
	if now.Before(r.retry) {
		return false
	}
	if cert == nil || now.After(renewalTime(cert)) {
		return true
	}
	if !now.Before(r.nextQuery) {
		suggested, pause, err := s.suggestedRenewal(ctx, account, cert)
		if r.nextQuery = now.Add(pause); err == nil {
			r.suggested = suggested
		} else {
			s.d.Log.Info("cannot ask the certificate authority when to renew", "err", err)
		}
	}
	return !r.suggested.IsZero() && now.After(r.suggested)
}

// Run renews certificates until ctx is done.
func (s *Service) Run(ctx context.Context) {
	for wait.Sleep(ctx, firstCheckDelay); ctx.Err() == nil; wait.Sleep(ctx, checkInterval) {
		s.RenewDue(ctx, time.Now())
	}
}

// RenewDue renews this node's certificate if that is due at now, and the cluster's if this node holds the cluster's
// floating IP address. It reports failures as notifications.
func (s *Service) RenewDue(ctx context.Context, now time.Time) {
	r, requestErr := s.nodeRequest()
	ordered := s.d.NodeCert.IsFromACME() // an uploaded certificate is never replaced
	if cert := s.d.NodeCert.Leaf(); ordered && cert != nil && (requestErr != nil || len(r.Domains) > 0) &&
		s.due(ctx, now, "", r.Account, cert) {
		s.renew(ctx, now, "", cert, func(ctx context.Context, t *task.Task) error {
			if requestErr != nil {
				return requestErr
			}
			o, err := s.prepare(r)
			if err != nil {
				return err
			}
			return s.issueForNode(ctx, t, o)
		})
	}
	params, ordered := s.clusterOrder()
	address := s.d.Address()
	if !ordered || address.Name == "" || address.Holder != s.d.Node {
		return
	}
	var cert *x509.Certificate
	if current := s.ForName(address.Name); current != nil {
		cert = current.Leaf
	}
	if s.due(ctx, now, "cluster", params.Account, cert) {
		s.renew(ctx, now, "cluster", cert, func(ctx context.Context, t *task.Task) error {
			o, err := s.prepareCluster(params)
			if err != nil {
				return err
			}
			return s.issueForCluster(ctx, t, o)
		})
	}
}

// renew runs a renewal as a task. old is nil if there is no certificate.
func (s *Service) renew(
	ctx context.Context, now time.Time, id string, old *x509.Certificate, f func(context.Context, *task.Task) error,
) {
	upid, err := s.d.Tasks.Start(ctx, "acmerenew", id, f)
	if err == nil {
		err = s.d.Tasks.Wait(ctx, upid)
	}
	if err == nil {
		return
	}
	r := s.renewals[id]
	r.backoff = min(max(2*r.backoff, checkInterval), maxBackoff)
	r.retry = now.Add(r.backoff)
	if ctx.Err() != nil || now.Sub(r.reported) < reportInterval {
		return
	}
	names, consequence := s.d.Address().Name, "The name has no trusted certificate."
	if old != nil {
		names = strings.Join(old.DNSNames, ", ")
		consequence = "The present certificate stays in use, and expires on " +
			old.NotAfter.UTC().Format(time.DateOnly) + "."
	}
	err = s.d.Post(ctx, notify.Notification{
		Severity: notify.Error, Title: "Renewal of the certificate for " + names + " failed",
		Message: fmt.Sprintf("%v\n\n%s Node %s tries again in %.0f h.", err, consequence, s.d.Node,
			r.backoff.Hours()),
		Fields: map[string]string{notify.FieldType: notify.Certificate, notify.FieldHostname: s.d.Node},
	})
	if err != nil {
		s.d.Log.Warn("cannot report a failed certificate renewal", "err", err)
		return
	}
	r.reported = now
}
