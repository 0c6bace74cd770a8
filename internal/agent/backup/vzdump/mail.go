package vzdump

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/host/sys"
)

// mailTimeout bounds sendmail, which normally only queues the message.
const mailTimeout = 30 * time.Second

// mail sends the result of the run to the recipients in mailto.
func (r *run) mail(ctx context.Context, failure error) {
	if len(r.opts.MailTo) == 0 || failure == nil && r.opts.FailureOnly {
		return
	}
	// Earlier releases stored a job's mailto without using it, and an upgrade must not suddenly start sending those
	// emails.
	if r.opts.JobID != "" && !r.UsesSendmail() {
		r.logf("NOTE: a job's mailto has no effect until a matcher has a sendmail target, such as mail-to-root; see " +
			"'sauh notification matcher set --help'")
		return
	}
	report := vzdump.Report{Node: r.Node, JobID: r.opts.JobID, UPID: r.task.UPID(), Outcomes: r.outcomes}
	if failure != nil {
		report.Error = failure.Error()
	}
	n, to := report.Notification(), strings.Join(r.opts.MailTo, ", ")
	message := fmt.Sprintf("To: %s\nSubject: %s\nAuto-Submitted: auto-generated\nMIME-Version: 1.0\n"+
		"Content-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 8bit\n\n%s\n", to, n.Title, n.Message)
	switch err := sendmail(ctx, r.opts.MailTo, message); {
	case errors.Is(err, sys.ErrNoProgram):
		r.logf("NOTE: mailto has no effect: node %s has no sendmail; install a mail server such as postfix, or add an "+
			"SMTP target and a matcher with 'sauh notification'", r.Node)
	case err != nil:
		r.logf("NOTE: no email was sent to %s: %v", to, err)
	default:
		r.logf("sent an email to %s", to)
	}
}

func sendmail(ctx context.Context, recipients []string, message string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), mailTimeout)
	defer cancel()
	out, err := sys.Filter(ctx, strings.NewReader(message), append([]string{"sendmail", "-i", "--"}, recipients...)...)
	if err != nil {
		return err
	}
	defer out.Close()
	_, err = io.Copy(io.Discard, out)
	return err
}
