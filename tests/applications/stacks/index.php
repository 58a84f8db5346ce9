<?php
// A page that reads from MariaDB.
$database = new mysqli(getenv('DB_HOST'), 'app', 'secret');
echo 'php ', $database->query("select 'mariadb'")->fetch_column();
