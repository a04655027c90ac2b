package container

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"time"

	"matriarch/internal/util/durable"
	"matriarch/internal/util/poll"
)

// caCopy copies the certificates of a node's CAs to a file that a gateway reads. Several nodes may share that file.
type caCopy struct {
	from, to string
	written  []byte
}

// update writes the copy if the node's own file has changed, so that nodes with different CAs do not take turns.
func (c *caCopy) update() error {
	cas, err := os.ReadFile(c.from)
	if errors.Is(err, fs.ErrNotExist) || err == nil && bytes.Equal(cas, c.written) {
		return nil
	}
	if err == nil {
		err = durable.WritePrivateFile(c.to, cas)
	}
	if err == nil {
		c.written = cas
	}
	return err
}

// keepCACopy keeps the file of MATRIARCH_CA_COPY_FILE current until ctx ends.
func (e *entryPoint) keepCACopy(ctx context.Context) {
	c := caCopy{from: e.volume.path(stateDirName, "pg", "tls", "ca.crt"), to: e.env.CACopyFile}
	for pause := retryInterval; poll.Sleep(ctx, pause); {
		pause = retryInterval
		if err := c.update(); err != nil {
			e.log.Warn("could not copy the CA's certificate for the gateway", "error", err)
			pause = time.Minute
		}
	}
}
