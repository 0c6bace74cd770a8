// Command sauh-guest is the init process of the probe guests, the minimal test guests of the lab (a simulated cluster
// on one host). It can also run as a service in a cloud image or a container. See internal/lab/guest.
package main

import (
	"context"
	"fmt"
	"os"

	"sauh.dev/sauh/internal/lab/guest"
)

func main() {
	if guest.IsEcho(os.Args) {
		if err := guest.Echo(guest.EchoPort); err != nil {
			fmt.Fprintln(os.Stderr, "sauh-guest:", err)
			os.Exit(1)
		}
		return
	}
	if len(os.Args) == 3 && os.Args[1] == guest.ServiceCommand {
		fmt.Fprintln(os.Stderr, "sauh-guest:", guest.RunService(context.Background(), os.Args[2]))
		os.Exit(1)
	}
	if len(os.Args) == 3 && os.Args[1] == guest.ContainerCommand {
		fmt.Fprintln(os.Stderr, "sauh-guest:", guest.RunInContainer(context.Background(), os.Args[2]))
		os.Exit(1)
	}
	if os.Getpid() != 1 {
		fmt.Fprintln(os.Stderr, "sauh-guest only runs as the init process of a probe guest: "+
			"run `sauh lab image build` to build an image that contains it")
		os.Exit(1)
	}
	if err := guest.Run(context.Background()); err != nil {
		guest.Panic(err)
	}
	guest.PowerOff()
}
