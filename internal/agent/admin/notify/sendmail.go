package notify

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io/fs"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	core "sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/host/sys"
)

// sendmailPath is where every Debian package of a mail server installs the program.
const sendmailPath = "/usr/sbin/sendmail"

// sendLocally hands an email to this node's mail server, which then queues and delivers it.
func (s *Service) sendLocally(ctx context.Context, target core.Entry, n core.Notification) Result {
	m, err := target.Mail()
	if err != nil {
		return failed(err)
	}
	m.From = cmp.Or(m.From, state.DatacenterIn(s.Cache.Snapshot()).EmailFrom(), "root")
	if !strings.Contains(m.From, "@") {
		m.From += "@" + s.Node
	}
	recipients, problems := s.recipients(m)
	if len(recipients) == 0 {
		return Result{Error: strings.Join(problems, "; ")}
	}
	message := bytes.ReplaceAll(compose(m, recipients, n), []byte("\r\n"), []byte("\n"))
	// Without -i, a line with only a dot would end the message.
	argv := append([]string{cmp.Or(s.Sendmail, sendmailPath), "-i", "-f", m.From, "--"}, recipients...)
	switch _, err := sys.OutputWithInput(ctx, bytes.NewReader(message), argv...); {
	case errors.Is(err, fs.ErrNotExist):
		return Result{Error: argv[0] + " is not installed; install a mail server such as postfix on every node, or " +
			"give the matchers an SMTP target instead"}
	case err != nil:
		return failed(err)
	}
	return Result{Sent: true, Error: strings.Join(problems, "; ")}
}
