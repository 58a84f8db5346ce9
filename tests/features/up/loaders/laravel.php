<?php
require 'Illuminate/autoload.php';

class Loader extends Illuminate\Foundation\Bootstrap\LoadEnvironmentVariables
{
    protected function writeErrorAndDie($error)
    {
        throw $error;
    }
}

function load($directory)
{
    // This also makes Laravel forget which variables it has loaded.
    Illuminate\Support\Env::enablePutenv();
    (new Loader)->bootstrap(new Illuminate\Foundation\Application($directory));
    return getenv();
}

if (realpath($_SERVER['SCRIPT_FILENAME']) === __FILE__) {
    foreach (json_decode(stream_get_contents(STDIN), true) as [$directory, $given]) {
        foreach (array_keys(getenv()) as $name) putenv($name);
        foreach ($given as $name => $value) putenv("$name=$value");
        $_ENV = $_SERVER = $given;
        try {
            echo json_encode(load($directory)), "\n";
        } catch (Dotenv\Exception\InvalidFileException) {
            echo "null\n";
        }
    }
}
