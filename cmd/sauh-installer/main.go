// Command sauh-installer is the program that the ISO boots into. It installs from an answer file if one is attached,
// and otherwise interactively. On other machines it only checks answer files.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/installer"
	"sauh.dev/sauh/internal/installer/answer"
	"sauh.dev/sauh/internal/installer/tui"
)

func main() {
	file := flag.String("check", "", "check this answer `file`, and install nothing")
	flag.Parse()
	var err error
	switch {
	case flag.NArg() > 0:
		flag.Usage()
		os.Exit(2)
	case *file != "":
		err = check(*file)
	default:
		err = install(context.Background())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func check(name string) error {
	data, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	if _, err = parse(data, os.Stdout); err == nil {
		fmt.Println("The file is valid. Its disk, NICs and cluster are checked on the machine.")
	}
	return err
}

func parse(data []byte, out io.Writer) (*answer.File, error) {
	file, err := answer.Parse(data)
	if err != nil {
		return nil, fmt.Errorf("answer.toml: %w", err)
	}
	for _, notice := range file.Notices {
		fmt.Fprintln(out, "notice:", notice)
	}
	return file, nil
}

func install(ctx context.Context) error {
	m, err := installer.ThisMachine()
	if err != nil {
		return err
	}
	consoles := tui.OpenConsoles()
	if _, err := m.NICs(ctx); err != nil { // so that the links are up when they are needed
		return err
	}
	file, err := unattended(ctx, m, consoles)
	if err == nil {
		return sys.ShutDownMachine(!file.PowerOff)
	}
	if !errors.Is(err, installer.ErrNoAnswer) {
		text, reboot := explainFailure(err, file != nil && file.RebootOnError)
		fmt.Fprint(consoles, text)
		if reboot {
			time.Sleep(rebootDelay)
			return sys.ShutDownMachine(true)
		}
	}
	if err := consoles.Run(ctx, m); err != nil {
		return err
	}
	return sys.ShutDownMachine(true)
}

// rebootDelay gives an operator time to read the error before the reboot.
const rebootDelay = 30 * time.Second

// explainFailure describes why an unattended installation has stopped and what happens next, and decides whether to
// reboot.
func explainFailure(err error, rebootOnError bool) (text string, reboot bool) {
	text = fmt.Sprintf("The installation has stopped.\nerror: %v\n", err)
	switch {
	case errors.Is(err, answer.ErrInstalled):
		return text, false // the error has its own remedy
	case rebootOnError:
		return text + fmt.Sprintf("The machine restarts in %v, because the file sets reboot-on-error.\n",
			rebootDelay), true
	}
	return text + "Correct this and restart the machine, or install without the file.\n", false
}

// unattended installs from the answer file. If the file is valid, it is returned even with an error.
func unattended(ctx context.Context, m installer.Machine, out io.Writer) (*answer.File, error) {
	data, err := m.ReadAnswer(ctx)
	if err != nil {
		return nil, err
	}
	file, err := parse(data, out)
	if err != nil {
		return nil, fmt.Errorf("%w; %w", err, installer.ErrUntouched)
	}
	options, err := os.ReadFile("/proc/cmdline")
	if err != nil {
		return file, err
	}
	fmt.Fprintln(out, "Installing from answer.toml.")
	plan, err := file.Plan(ctx, m, slices.Contains(strings.Fields(string(options)), "sauh.reinstall=1"))
	if err != nil {
		return file, fmt.Errorf("%w; %w", err, installer.ErrUntouched)
	}
	fmt.Fprintf(out, "Disk: %s\nNode: %s, %s\n", plan.Disk, plan.Node, plan.URL())
	return file, m.Install(ctx, plan, func(title string) { fmt.Fprintln(out, title, "...") })
}
