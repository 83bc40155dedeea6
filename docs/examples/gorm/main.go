// Command shop is a small shop on Leat and GORM. Its argument is migrate, web or worker.
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"syscall"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"leat/api/client"
	"leat/api/client/inbox"
	"leat/api/client/pgtx"
)

type shop struct {
	leat        *client.Client
	db          *gorm.DB
	orm         pgtx.Adapter[*gorm.DB]
	inbox       *inbox.SQL[*gorm.DB]
	paymentsURL string
}

func open(leat *client.Client, databaseURL, paymentsURL string) (*shop, error) {
	db, err := gorm.Open(postgres.New(postgres.Config{Conn: connect(databaseURL)}))
	if err != nil {
		return nil, err
	}
	orm := pgtx.Adapt(func(ctx context.Context) (*gorm.DB, pgtx.Tx, error) {
		tx := db.WithContext(ctx).Begin()
		return tx, tx.Statement.ConnPool, tx.Error
	})
	box, err := inbox.NewSQL(orm, "billing", "messaging.leat_inbox")
	return &shop{leat, db, orm, box, paymentsURL}, err
}

func (s *shop) migrate(ctx context.Context) error {
	db := s.db.WithContext(ctx)
	err := db.Exec("create schema if not exists messaging").Error // for the client's tables
	return errors.Join(err, db.AutoMigrate(&invoice{}, &customer{}), s.inbox.Create(ctx))
}

func run(role string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	url := cmp.Or(os.Getenv("LEAT_URL"), "http://127.0.0.1:8080")
	leat, err := client.New(url, client.Options{Client: role, Token: os.Getenv("LEAT_TOKEN")})
	if err != nil {
		return err
	}
	s, err := open(leat, os.Getenv("DATABASE_URL"), cmp.Or(os.Getenv("PAYMENTS_URL"), "http://127.0.0.1:8091/charges"))
	if err != nil {
		return err
	}
	switch role {
	case "migrate":
		return s.migrate(ctx)
	case "web":
		return s.serve(ctx, "127.0.0.1:"+cmp.Or(os.Getenv("PORT"), "8000"))
	case "worker":
		return s.work(ctx)
	}
	return errors.New("usage: shop migrate | web | worker")
}

func main() {
	if err := run(os.Args[len(os.Args)-1]); err != nil {
		log.Fatal(err)
	}
}
