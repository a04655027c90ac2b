INSERT INTO writes (id, client) VALUES (1, current_setting('application_name'));
\sleep 100 ms
