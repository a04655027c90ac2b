// This client retries each line of its input until it commits, and then prints "ok".
package main

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"
)

// The test inserts the recipe here.

func main() {
	ctx := context.Background()
	var conn *pgx.Conn
	var err error
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		for {
			if conn == nil {
				conn, err = connect(ctx, os.Args[1])
			}
			if err == nil {
				_, err = conn.Exec(ctx, input.Text())
			}
			if err == nil {
				break
			}
			fmt.Println(err)
			conn = nil
			time.Sleep(100 * time.Millisecond)
		}
		fmt.Println("ok")
	}
}
